# Kith with metrics for the Prometheus Operator, its alerts, and a dashboard for Grafana: kubectl apply -k examples/monitoring
# values.yaml is the Helm equivalent. docs/metrics.md explains both.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../deploy
  - ../../deploy/monitoring
patches:
  - patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata:
        name: kith
        namespace: kith-system
      data:
        kith.yaml: |
          metrics:
            address: 0.0.0.0:7951
  - patch: |
      apiVersion: apps/v1
      kind: DaemonSet
      metadata:
        name: kith
        namespace: kith-system
      spec:
        template:
          spec:
            containers:
              - name: agent
                ports:
                  - {name: metrics, containerPort: 7951}
