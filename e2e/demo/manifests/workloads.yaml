# The demo's pods, in the namespaces shop and default. The Service hello maps its port to a different pod port.
# Every pod responds with its name: wget -O- http://ADDRESS:8080/hostname
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: Namespace
    metadata: {name: shop}
  # The default ServiceAccount of a new namespace may not exist yet when the pods are created.
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: demo, namespace: shop}}
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: demo, namespace: default}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: api, namespace: shop, labels: {app: payment-processor, role: api}}
    spec: &server
      serviceAccountName: demo
      terminationGracePeriodSeconds: 0
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchExpressions: [{key: app, operator: Exists}]} # an empty selector would count no pod
      containers:
        - name: server
          image: registry.k8s.io/e2e-test-images/busybox:1.37.0-1
          command: [httpd, -f, -p, "8080", -h, /etc]
          ports: [{name: my-http, containerPort: 8080}]
          readinessProbe: {httpGet: {path: /hostname, port: my-http}, periodSeconds: 1, timeoutSeconds: 5}
  - apiVersion: v1
    kind: Pod
    metadata: {name: coffee, namespace: shop, labels: {app: coffeeshop}}
    spec: *server
  - apiVersion: v1
    kind: Pod
    metadata: {name: stock, namespace: shop, labels: {app: inventory}}
    spec: *server
  - apiVersion: v1
    kind: Pod
    metadata: {name: hello, namespace: default, labels: {app: hello}}
    spec: *server
  - apiVersion: v1
    kind: Pod
    metadata: {name: curl, namespace: default, labels: {run: curl}}
    spec: *server
  - apiVersion: v1
    kind: Service
    metadata: {name: hello, namespace: default}
    spec:
      selector: {app: hello}
      ports: [{port: 80, targetPort: my-http}]
