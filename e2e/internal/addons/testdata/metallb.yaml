# MetalLB with the ports, labels and names of its chart. Unlike the chart's defaults, it has scrape annotations, and no
# FRR, which only BGP needs. Both components share one role.
{apiVersion: v1, kind: Namespace, metadata: {name: metallb-system}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: metallb, namespace: metallb-system}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: metallb}
rules:
- {apiGroups: ["", apps, discovery.k8s.io], resources: ["*"], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services/status, secrets, events], verbs: [create, update, patch]}
- {apiGroups: [metallb.io, admissionregistration.k8s.io, apiextensions.k8s.io], resources: ["*"], verbs: ["*"]}
- {apiGroups: [authentication.k8s.io, authorization.k8s.io], resources: [tokenreviews, subjectaccessreviews], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: metallb}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: metallb}
subjects: [{kind: ServiceAccount, name: metallb, namespace: metallb-system}]
---
{apiVersion: v1, kind: Secret, metadata: {name: metallb-webhook-cert, namespace: metallb-system}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: metallb-controller, namespace: metallb-system}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: metallb, app.kubernetes.io/component: controller}}
  template:
    metadata:
      labels: *labels
      annotations: {prometheus.io/scrape: "true", prometheus.io/scheme: https, prometheus.io/port: "9120"}
    spec:
      serviceAccountName: metallb
      terminationGracePeriodSeconds: 0
      containers:
      - name: controller
        image: docker.io/kithnet/e2e-metallb-controller:local
        args: [--deployment=metallb-controller, --ml-secret-name=metallb-memberlist]
        env: [{name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
        ports: [{name: metricshttps, containerPort: 9120}, {name: webhook-server, containerPort: 9443}]
        readinessProbe: {httpGet: {path: /readyz, port: 17472}, periodSeconds: 3, timeoutSeconds: 10}
        volumeMounts: [{name: certs, mountPath: /tmp/k8s-webhook-server/serving-certs}]
      volumes: [{name: certs, secret: {secretName: metallb-webhook-cert}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: metallb-speaker, namespace: metallb-system}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: metallb, app.kubernetes.io/component: speaker}}
  template:
    metadata:
      labels: *labels
      annotations: {prometheus.io/scrape: "true", prometheus.io/scheme: https, prometheus.io/port: "9120"}
    spec:
      serviceAccountName: metallb
      hostNetwork: true
      terminationGracePeriodSeconds: 2
      tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
      containers:
      - name: speaker
        image: docker.io/kithnet/e2e-metallb-speaker:local
        args: [--ml-bindport=7946, --ml-labels=app.kubernetes.io/component=speaker, --ml-secret-key-path=/memberlist]
        env:
        - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: METALLB_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: METALLB_ML_BIND_ADDR, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        ports:
        - {name: metricshttps, containerPort: 9120}
        - {name: memberlist-tcp, containerPort: 7946}
        - {name: memberlist-udp, containerPort: 7946, protocol: UDP}
        readinessProbe: {httpGet: {host: 127.0.0.1, path: /readyz, port: 17472}, periodSeconds: 3, timeoutSeconds: 10}
        securityContext: {capabilities: {drop: [ALL], add: [NET_RAW]}}
        volumeMounts: [{name: memberlist, mountPath: /memberlist}]
      volumes: [{name: memberlist, secret: {secretName: metallb-memberlist}}]
---
apiVersion: v1
kind: Service
metadata: {name: metallb-webhook-service, namespace: metallb-system}
spec:
  selector: {app.kubernetes.io/name: metallb, app.kubernetes.io/component: controller}
  ports: [{port: 443, targetPort: 9443}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: metallb-webhook-configuration}
webhooks:
- name: pools.metallb.io
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {name: metallb-webhook-service, namespace: metallb-system, path: /validate-metallb-io-v1beta1-ipaddresspool}}
  rules: [{apiGroups: [metallb.io], apiVersions: [v1beta1], resources: [ipaddresspools], operations: [CREATE, UPDATE]}]
