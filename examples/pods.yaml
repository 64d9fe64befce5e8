# Pods for kith policy. A name and labels are enough. Deployments and other workloads also work, as does the output of
# `kubectl get namespaces,pods,nodes -A -o yaml`.
apiVersion: v1
kind: Pod
metadata:
  name: coffee
  namespace: shop
  labels: {app: coffeeshop}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: api
  namespace: shop
spec:
  template:
    metadata:
      labels: {app: payment-processor, role: api}
    spec:
      containers:
        - name: api
          image: example.com/api
          ports:
            - {name: http, containerPort: 8080}
---
apiVersion: v1
kind: Pod
metadata:
  name: dns
  namespace: kube-system
  labels: {k8s-app: kube-dns}
---
apiVersion: v1
kind: Pod
metadata:
  name: curl
  namespace: default
