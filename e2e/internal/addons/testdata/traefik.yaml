# Traefik with the ports, labels, annotations and Service of its chart. Unlike the chart's defaults, it reads no CRDs,
# and does not check for new versions.
{apiVersion: v1, kind: Namespace, metadata: {name: traefik}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: traefik, namespace: traefik}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik}
rules:
- apiGroups: ["", discovery.k8s.io, networking.k8s.io]
  resources: [services, secrets, configmaps, nodes, namespaces, endpointslices, ingresses, ingressclasses]
  verbs: [get, list, watch]
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik}
subjects: [{kind: ServiceAccount, name: traefik, namespace: traefik}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, namespace: traefik}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: traefik, app.kubernetes.io/instance: traefik-traefik}}
  template:
    metadata:
      labels: *labels
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9100"}
    spec:
      serviceAccountName: traefik
      containers:
      - name: traefik
        image: docker.io/kithnet/e2e-traefik:local
        args:
        - --global.checkNewVersion=false
        - --global.sendAnonymousUsage=false
        - --entryPoints.web.address=:8000
        - --entryPoints.websecure.address=:8443
        - --entryPoints.websecure.http.tls=true
        - --entryPoints.traefik.address=:8080
        - --entryPoints.metrics.address=:9100
        - --ping
        - --metrics.prometheus.entryPoint=metrics
        - --providers.kubernetesIngress.ingressEndpoint.publishedService=traefik/traefik
        ports:
        - {name: web, containerPort: 8000}
        - {name: websecure, containerPort: 8443}
        - {name: traefik, containerPort: 8080}
        - {name: metrics, containerPort: 9100}
        readinessProbe: {httpGet: {path: /ping, port: 8080}, periodSeconds: 3, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata: {name: traefik, namespace: traefik}
spec:
  type: LoadBalancer
  selector: {app.kubernetes.io/name: traefik, app.kubernetes.io/instance: traefik-traefik}
  ports: [{name: web, port: 80, targetPort: web}, {name: websecure, port: 443, targetPort: websecure}]
