apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: coffee}}
---
apiVersion: v1
kind: Namespace
metadata: {name: den}
---
apiVersion: v1
kind: Node
metadata: {name: one}
spec: {podCIDRs: [10.244.1.0/24]}
status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}
---
apiVersion: v1
kind: Node
metadata: {name: two}
spec: {podCIDRs: [10.244.2.0/24]}
status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}
---
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: Pod
    metadata: {name: coffee-1, namespace: shop, labels: {app: coffee}}
    status: {podIP: 10.244.1.5}
  - apiVersion: v1
    kind: Pod
    metadata: {name: coffee-2, namespace: shop, labels: {app: coffee}}
    status: {podIP: 10.244.2.5}
  - apiVersion: v1
    kind: Pod
    metadata: {name: api, namespace: shop, labels: {app: api}}
    spec: {containers: [{name: api, image: api, ports: [{name: http, containerPort: 8080}]}]}
    status: {podIP: 10.244.1.6}
  - apiVersion: v1
    kind: Pod
    metadata: {name: thief, namespace: den, labels: {app: coffee}}
    status: {podIP: 10.244.2.6}
  - apiVersion: v1
    kind: Pod
    metadata: {name: proxy, namespace: den}
    spec: {hostNetwork: true, nodeName: two}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: api, namespace: shop}
spec:
  podSelector: {matchLabels: {app: api}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: coffee}}}]
      ports: [{port: http}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: no-way-out, namespace: den}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - ports: [{protocol: UDP, port: 53}]
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: keep-out}
spec:
  tier: Admin
  priority: 10
  subject: {namespaces: {matchLabels: {team: coffee}}}
  ingress:
    - name: den
      action: Deny
      from: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: den}}}]
---
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
