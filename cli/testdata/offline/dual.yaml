apiVersion: v1
kind: Pod
metadata: {name: a}
status: {podIPs: [{ip: 10.244.1.5}, {ip: "fd00::5"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: b}
status: {podIPs: [{ip: 10.244.1.6}, {ip: "fd00::6"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: six}
status: {podIP: "fd00::7"}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-four}
spec:
  podSelector: {}
  ingress:
    - from: [{ipBlock: {cidr: 10.244.1.5/32}}]
