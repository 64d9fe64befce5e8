# The rules that a blog needs from the ingress controller and the scraper, whose egress policies predate it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: to-blog, namespace: traefik}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: traefik}}
  policyTypes: [Egress]
  egress:
  - to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: blog}}, podSelector: {matchLabels: {app: blog}}}]
    ports: [{port: http, protocol: TCP}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: to-blog, namespace: monitoring}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: prometheus}}
  policyTypes: [Egress]
  egress:
  - to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: blog}}, podSelector: {matchLabels: {app: blog}}}]
    ports: [{port: 9102, protocol: TCP}]
