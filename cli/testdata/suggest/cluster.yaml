apiVersion: v1
kind: Node
metadata: {name: node-1}
spec: {podCIDR: 10.244.1.0/24, podCIDRs: [10.244.1.0/24]}
status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web-5d9f-x7, namespace: shop, labels: {app: web, pod-template-hash: 5d9f}}
spec: {nodeName: node-1, containers: [{name: web, ports: [{name: http, containerPort: 8080}]}]}
status: {podIP: 10.244.1.5}
---
apiVersion: v1
kind: Pod
metadata: {name: db-0, namespace: shop, labels: {app: db, statefulset.kubernetes.io/pod-name: db-0}}
spec: {nodeName: node-1, containers: [{name: db, ports: [{name: postgres, containerPort: 5432}]}]}
status: {podIP: 10.244.1.6}
---
apiVersion: v1
kind: Pod
metadata: {name: backup-28391230-abcde, namespace: shop, labels: {batch.kubernetes.io/job-name: backup-28391230}}
spec: {nodeName: node-1, containers: [{name: backup}]}
status: {podIP: 10.244.1.7}
---
apiVersion: v1
kind: Pod
metadata: {name: coredns-77-1, namespace: kube-system, labels: {k8s-app: kube-dns, pod-template-hash: "77"}}
spec: {nodeName: node-1, containers: [{name: coredns}]}
status: {podIP: 10.244.1.2}
