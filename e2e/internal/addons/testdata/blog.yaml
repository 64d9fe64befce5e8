# An application that lint's mutation test in cli adds to these manifests. Its own policy is correct.
{apiVersion: v1, kind: Namespace, metadata: {name: blog}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: blog, namespace: blog}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  ingress:
  - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: traefik}}}]
    ports: [{port: 8080}]
  - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
    ports: [{port: 9102}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blog, namespace: blog}
spec:
  selector: {matchLabels: {app: blog}}
  template:
    metadata:
      labels: {app: blog}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9102", prometheus.io/path: /echo}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: blog, image: AGNHOST, args: [netexec, --http-port=8080, --udp-port=-1], ports: [{name: http, containerPort: 8080}]}
      - {name: metrics, image: AGNHOST, args: [netexec, --http-port=9102, --udp-port=-1], ports: [{name: metrics, containerPort: 9102}]}
---
apiVersion: v1
kind: Service
metadata: {name: blog, namespace: blog}
spec: {selector: {app: blog}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: blog, namespace: blog}
spec:
  ingressClassName: traefik
  rules:
  - host: blog.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: blog, port: {number: 80}}}}]}
