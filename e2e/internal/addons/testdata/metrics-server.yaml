# metrics-server with the ports, labels and flags of its chart. It also accepts the kubelets' self-signed certificates.
{apiVersion: v1, kind: ServiceAccount, metadata: {name: metrics-server, namespace: kube-system}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: metrics-server}
rules:
- {apiGroups: [""], resources: [pods, nodes, nodes/metrics, namespaces, configmaps], verbs: [get, list, watch]}
- {apiGroups: [authentication.k8s.io, authorization.k8s.io], resources: [tokenreviews, subjectaccessreviews], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: metrics-server}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: metrics-server}
subjects: [{kind: ServiceAccount, name: metrics-server, namespace: kube-system}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: metrics-server, namespace: kube-system}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: metrics-server}}
  template:
    metadata: {labels: *labels}
    spec:
      serviceAccountName: metrics-server
      containers:
      - name: metrics-server
        image: docker.io/kithnet/e2e-metrics-server:local
        args: [--secure-port=10250, --cert-dir=/tmp, --metric-resolution=15s,
          --kubelet-preferred-address-types=InternalIP, --kubelet-use-node-status-port, --kubelet-insecure-tls]
        ports: [{name: https, containerPort: 10250}]
        readinessProbe: {httpGet: {scheme: HTTPS, path: /readyz, port: https}, periodSeconds: 3, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata: {name: metrics-server, namespace: kube-system}
spec:
  selector: {app.kubernetes.io/name: metrics-server}
  ports: [{name: https, port: 443, targetPort: https}]
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.metrics.k8s.io}
spec:
  group: metrics.k8s.io
  version: v1beta1
  service: {name: metrics-server, namespace: kube-system}
  insecureSkipTLSVerify: true
  groupPriorityMinimum: 100
  versionPriority: 100
