apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: api, namespace: shop}
spec:
  podSelector: {matchLabels: {app: api}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: web}}}]
      ports: [{port: http}]
    - from: [{ipBlock: {cidr: 198.51.100.0/24, except: [198.51.100.8/29]}}]
      ports: [{port: http}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: no-way-out, namespace: den}
spec:
  podSelectr: {}
  policyTypes: [Egress]
  egress:
    - ports: [{port: 53, protocol: UDP}]
