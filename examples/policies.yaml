# Typical policies for two namespaces: all traffic except DNS is denied unless a rule allows it.
apiVersion: v1
kind: Namespace
metadata:
  name: shop
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: default-deny
  namespace: shop
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: allow-dns
  namespace: shop
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: kube-system
          podSelector:
            matchLabels:
              k8s-app: kube-dns
      ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
---
# Both ends must allow a connection. This policy allows the shop's egress to the API.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: shop-to-api
  namespace: shop
spec:
  podSelector:
    matchLabels: {app: coffeeshop}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {app: payment-processor, role: api}
      ports:
        - {protocol: TCP, port: http}
---
# This policy allows the API's ingress from the shop.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: api-from-shop
  namespace: shop
spec:
  podSelector:
    matchLabels: {app: payment-processor, role: api}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: coffeeshop}
      ports:
        - {protocol: TCP, port: http}
