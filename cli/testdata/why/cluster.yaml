apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Namespace, metadata: {name: den, labels: {kubernetes.io/metadata.name: den}}}
  - {apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {kubernetes.io/metadata.name: shop}}}
  - apiVersion: v1
    kind: Node
    metadata: {name: node-1}
    spec: {podCIDRs: [10.244.1.0/24]}
    status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}
  - apiVersion: v1
    kind: Node
    metadata: {name: node-2}
    spec: {podCIDRs: [10.244.2.0/24]}
    status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}
  - apiVersion: v1
    kind: Pod
    metadata: {name: thief, namespace: den, labels: {app: thief}}
    spec: {nodeName: node-1, containers: [{name: c}]}
    status: {phase: Running, podIP: 10.244.1.9, conditions: [{type: Ready, status: "True"}]}
  - apiVersion: v1
    kind: Pod
    metadata:
      name: web-5d9f-x7
      namespace: shop
      labels: {app: web}
      ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-5d9f, uid: u, controller: true}]
    spec: {nodeName: node-1, containers: [{name: c, ports: [{containerPort: 80}]}]}
    status: {phase: Running, podIP: 10.244.1.5, conditions: [{type: Ready, status: "True"}]}
  - apiVersion: v1
    kind: Pod
    metadata: {name: api-0, namespace: shop, labels: {app: api}}
    spec: {nodeName: node-2, containers: [{name: c, ports: [{name: http, containerPort: 8080}]}]}
    status: {phase: Running, podIP: 10.244.2.7, conditions: [{type: Ready, status: "True"}]}
  - apiVersion: v1
    kind: Pod
    metadata: {name: late, namespace: shop, labels: {app: late}}
    spec: {nodeName: node-2, containers: [{name: c}]}
    status: {phase: Pending, containerStatuses: [{name: c, state: {waiting: {reason: ImagePullBackOff}}}]}
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: api-from-web, namespace: shop}
    spec:
      podSelector: {matchLabels: {app: api}}
      ingress:
        - from: [{podSelector: {matchLabels: {app: web}}}]
          ports: [{port: 8080}, {port: 81}]
  - apiVersion: v1
    kind: Service
    metadata: {name: api, namespace: shop}
    spec: {selector: {app: api}, clusterIP: 10.96.0.20, ports: [{name: http, port: 80, targetPort: http, nodePort: 30080}, {name: admin, port: 81, targetPort: 81}]}
  - apiVersion: v1
    kind: Service
    metadata: {name: late, namespace: shop}
    spec: {selector: {app: late}, clusterIP: 10.96.0.21, ports: [{port: 80}]}
  - apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    metadata: {name: api-1, namespace: shop, labels: {kubernetes.io/service-name: api}}
    addressType: IPv4
    ports: [{name: http, port: 8080, protocol: TCP}, {name: admin, port: 81, protocol: TCP}]
    endpoints: [{addresses: [10.244.2.7], nodeName: node-2, conditions: {ready: true}}]
  - {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: kubernetes}, spec: {cidrs: [10.96.0.0/16]}}
