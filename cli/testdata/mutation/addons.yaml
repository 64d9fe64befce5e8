# The policies by workload that `kith policy suggest -A` of v0.7.0 wrote in the cluster of the addons stage, unedited,
# and then a default deny for each namespace.
# The test's connections assume nodes in 10.89.0.8/29.
---
# Deployment/coredns
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: coredns
  namespace: kube-system
spec:
  podSelector:
    matchLabels:
      k8s-app: kube-dns
  policyTypes:
  - Ingress
  - Egress
  ingress:
  # cluster DNS
  - from:
    - namespaceSelector: {}
    ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP
  egress:
  # the Kubernetes API server
  - to:
    - podSelector:
        matchLabels:
          kith.network/peer: api-server
    ports:
    - port: 443
      protocol: TCP
---
# Deployment/metrics-server
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: metrics-server
  namespace: kube-system
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: metrics-server
  policyTypes:
  - Ingress
  - Egress
  ingress:
  # all nodes
  - from:
    - podSelector:
        matchLabels:
          kith.network/peer: api-server
    - ipBlock:
        cidr: 10.89.0.8/29
    ports:
    - port: https
      protocol: TCP
  egress:
  # the Kubernetes API server
  - to:
    - podSelector:
        matchLabels:
          kith.network/peer: api-server
    ports:
    - port: 443
      protocol: TCP
  # all nodes
  - to:
    - ipBlock:
        cidr: 10.89.0.8/29
    ports:
    - port: 10250
      protocol: TCP
---
# Deployment/metallb-controller
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: metallb-controller
  namespace: metallb-system
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: metallb
  policyTypes:
  - Ingress
  - Egress
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
      podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus
    ports:
    - port: metricshttps
      protocol: TCP
  # the Kubernetes API server
  - from:
    - podSelector:
        matchLabels:
          kith.network/peer: api-server
    ports:
    - port: webhook-server
      protocol: TCP
  egress:
  # the Kubernetes API server
  - to:
    - podSelector:
        matchLabels:
          kith.network/peer: api-server
    ports:
    - port: 443
      protocol: TCP
---
# Deployment/prometheus-server
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: prometheus-server
  namespace: monitoring
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: prometheus
  policyTypes:
  - Ingress
  - Egress
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: traefik
      podSelector:
        matchLabels:
          app.kubernetes.io/name: traefik
    ports:
    - port: 9090
      protocol: TCP
  egress:
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: metallb-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: metallb
    ports:
    - port: metricshttps
      protocol: TCP
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: shop
      podSelector:
        matchLabels:
          app: web
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: traefik
      podSelector:
        matchLabels:
          app.kubernetes.io/name: traefik
    ports:
    - port: metrics
      protocol: TCP
  # the Kubernetes API server
  - to:
    - podSelector:
        matchLabels:
          kith.network/peer: api-server
    ports:
    - port: 443
      protocol: TCP
  # all nodes
  - to:
    - ipBlock:
        cidr: 10.89.0.8/29
    ports:
    - port: 9100
      protocol: TCP
    - port: 9120
      protocol: TCP
    - port: 10250
      protocol: TCP
---
# Deployment/api
# No recorded egress traffic needs a rule.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: api
  namespace: shop
spec:
  podSelector:
    matchLabels:
      app: api
  policyTypes:
  - Ingress
  - Egress
  ingress:
  - from:
    - podSelector:
        matchLabels:
          app: web
    ports:
    - port: http
      protocol: TCP
---
# Deployment/web
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: web
  namespace: shop
spec:
  podSelector:
    matchLabels:
      app: web
  policyTypes:
  - Ingress
  - Egress
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
      podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus
    ports:
    - port: metrics
      protocol: TCP
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: traefik
      podSelector:
        matchLabels:
          app.kubernetes.io/name: traefik
    ports:
    - port: http
      protocol: TCP
  egress:
  # DNS
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          k8s-app: kube-dns
    ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP
  - to:
    - podSelector:
        matchLabels:
          app: api
    ports:
    - port: http
      protocol: TCP
---
# Deployment/traefik
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: traefik
  namespace: traefik
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: traefik
  policyTypes:
  - Ingress
  - Egress
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
      podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus
    ports:
    - port: metrics
      protocol: TCP
  # all outside clients of Service traefik, because any node forwards them from its own IP.
  # To restrict the port, set externalTrafficPolicy: Local or loadBalancerSourceRanges, and generate the policy again.
  # If the load balancer is a proxy, keep this rule, and restrict the clients there.
  - from:
    - ipBlock:
        cidr: 0.0.0.0/0
        except:
        - 10.244.0.0/16
    ports:
    - port: web
      protocol: TCP
    - port: websecure
      protocol: TCP
  egress:
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
      podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus
    ports:
    - port: 9090
      protocol: TCP
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: shop
      podSelector:
        matchLabels:
          app: web
    ports:
    - port: http
      protocol: TCP
  # the Kubernetes API server
  - to:
    - podSelector:
        matchLabels:
          kith.network/peer: api-server
    ports:
    - port: 443
      protocol: TCP
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: default}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: kube-node-lease}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: kube-public}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: kube-system}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: metallb-system}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: monitoring}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: shop}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: traefik}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
