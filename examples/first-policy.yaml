# The application of docs/policy/first-policy.md: a server with a Service, and two clients.
# The server responds with its name: wget -O- http://api:8080/hostname
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: Namespace
    metadata: {name: store}
  # The default ServiceAccount of a new namespace may not exist yet when the pods are created.
  - apiVersion: v1
    kind: ServiceAccount
    metadata: {name: store, namespace: store}
  - apiVersion: v1
    kind: Pod
    metadata: {name: api, namespace: store, labels: {app: api}}
    spec: &pod
      serviceAccountName: store
      terminationGracePeriodSeconds: 0
      containers:
        - name: main
          image: registry.k8s.io/e2e-test-images/busybox:1.37.0-1
          command: [httpd, -f, -p, "8080", -h, /etc]
  - apiVersion: v1
    kind: Pod
    metadata: {name: web, namespace: store, labels: {app: web}}
    spec: *pod
  - apiVersion: v1
    kind: Pod
    metadata: {name: report, namespace: store, labels: {app: report}}
    spec: *pod
  - apiVersion: v1
    kind: Service
    metadata: {name: api, namespace: store}
    spec:
      selector: {app: api}
      ports: [{port: 8080}]
