apiVersion: v1
kind: Pod
metadata: {namespace: shop, name: web, labels: {app: web}}
status: {podIP: 10.244.1.5}
---
apiVersion: v1
kind: Pod
metadata: {namespace: data, name: db-0, labels: {app: db}}
status: {podIP: 10.244.2.7}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {namespace: data, name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector: {matchLabels: {app: backup}}
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}
      podSelector: {matchLabels: {app: web}}
    - namespaceSelector: {matchLabels: {team: reports}}
    - namespaceSelector: {}
      podSelector: {matchLabels: {may-read: db}}
    - ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.128/25]}
    ports:
    - {port: 5432}
    - {port: metrics}
    - {port: 6000, endPort: 6010, protocol: UDP}
  - {}
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: ways-out}
spec:
  tier: Admin
  priority: 10
  subject: {namespaces: {}}
  egress:
  - name: updates
    action: Accept
    to: [{domainNames: ["*.example.com"]}]
  - action: Pass
    to: [{nodes: {matchLabels: {role: gateway}}}, {namespaces: {}}]
  - action: Deny
    to: [{networks: [0.0.0.0/0]}]
  - action: Accept
    to: [{namespaces: {matchLabels: {kith.network/peer: same-namespace}}}]
