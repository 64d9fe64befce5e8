# Prometheus and node-exporter with the ports and labels of their charts. Prometheus scrapes the kubelets and annotated
# pods. Unlike the charts' defaults, it scrapes every five seconds, has an Ingress, and finds node-exporter by its pods.
{apiVersion: v1, kind: Namespace, metadata: {name: monitoring}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: prometheus-server, namespace: monitoring}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus-server}
rules:
- {apiGroups: [""], resources: [pods, nodes, nodes/metrics], verbs: [get, list, watch]}
- {nonResourceURLs: [/metrics], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus-server}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus-server}
subjects: [{kind: ServiceAccount, name: prometheus-server, namespace: monitoring}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus-server, namespace: monitoring}
data:
  prometheus.yml: |
    global: {scrape_interval: 5s}
    scrape_configs:
    - job_name: kubelet
      kubernetes_sd_configs: [{role: node}]
      scheme: https
      metrics_path: /metrics/probes
      tls_config: {insecure_skip_verify: true}
      bearer_token_file: /var/run/secrets/kubernetes.io/serviceaccount/token
    - job_name: pods
      kubernetes_sd_configs: [{role: pod}]
      tls_config: {insecure_skip_verify: true}
      bearer_token_file: /var/run/secrets/kubernetes.io/serviceaccount/token
      relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scrape, __meta_kubernetes_pod_phase], regex: true;Running, action: keep}
      - {source_labels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port], separator: ":", target_label: __address__}
      - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scheme], regex: (.+), target_label: __scheme__}
      - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_path], regex: (.+), target_label: __metrics_path__}
      - {source_labels: [__meta_kubernetes_namespace], target_label: job}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus-server, namespace: monitoring}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: &labels {app.kubernetes.io/name: prometheus, app.kubernetes.io/component: server}}
  template:
    metadata: {labels: *labels}
    spec:
      serviceAccountName: prometheus-server
      containers:
      - name: prometheus-server
        image: docker.io/kithnet/e2e-prometheus:local
        args: [--config.file=/config/prometheus.yml]
        ports: [{containerPort: 9090}]
        readinessProbe: {httpGet: {path: /-/ready, port: 9090}, periodSeconds: 3, timeoutSeconds: 10}
        volumeMounts: [{name: config, mountPath: /config}]
      volumes: [{name: config, configMap: {name: prometheus-server}}]
---
apiVersion: v1
kind: Service
metadata: {name: prometheus-server, namespace: monitoring}
spec:
  selector: {app.kubernetes.io/name: prometheus, app.kubernetes.io/component: server}
  ports: [{name: http, port: 80, targetPort: 9090}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: prometheus-server, namespace: monitoring}
spec:
  ingressClassName: traefik
  rules:
  - host: monitoring.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: prometheus-server, port: {number: 80}}}}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: prometheus-node-exporter, namespace: monitoring}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: prometheus-node-exporter}}
  template:
    metadata:
      labels: *labels
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9100"}
    spec:
      hostNetwork: true
      automountServiceAccountToken: false
      tolerations: [{effect: NoSchedule, operator: Exists}]
      containers:
      - name: node-exporter
        image: docker.io/kithnet/e2e-node-exporter:local
        args: [--collector.disable-defaults, --collector.netdev] # the nodes share the host's hardware
        ports: [{name: metrics, containerPort: 9100}]
        readinessProbe: {httpGet: {path: /, port: 9100}, periodSeconds: 3, timeoutSeconds: 10}
