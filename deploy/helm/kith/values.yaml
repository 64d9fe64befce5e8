# `make generate` builds docs/reference/helm.md from this file, and deploy/kith.yaml from the chart with these values.

# Create the agents' namespace, with the Pod Security label that allows privileged pods. Use this with `helm template` or
# Argo CD; with `helm install`, use `--create-namespace`. Upgrading or uninstalling never deletes the namespace.
createNamespace: false

# Namespace of the agents. If empty, the release's namespace is used, except that a release whose agents already run in
# `kith-system` keeps them there. Argo CD and `helm template` cannot detect that case, so set this value and `createNamespace`.
# Do not use it to move running agents.
namespaceOverride: ""

image:
  # Image name, without a tag.
  repository: ghcr.io/kithnet/kith
  # Image tag. If empty, the chart's `appVersion` is used. `make image` and `make image-index` write the tag of your build to
  # `build/values.yaml`.
  tag: ""
  # Image digest (`sha256:…`). If set, it pins the image's content and the tag is ignored.
  digest: ""
  # `Always`, `IfNotPresent` or `Never`.
  pullPolicy: IfNotPresent

# Secrets in the agents' namespace with credentials for a private registry. Example: `[{name: registry-login}]`.
imagePullSecrets: []

# Agent configuration keys that differ from the defaults in `files/kith.yaml`. Unknown keys are rejected, and a change restarts
# the agents. The chart mounts the host directories named here. Example: `{encryptNodes: true, flows: {history: true}}`.
config: {}

# Namespaces in which kubelets may create mirror pods. If empty, all are allowed. List every namespace that has static pods:
# a static pod in another namespace starts only if it uses hostNetwork. Example: `[kube-system]`.
mirrorPodNamespaces: []

# Create the FlowSchema `kith`, so that the requests that pod starts wait for do not queue behind the agents' other requests
# (docs/reference/limits.md). Set this to `false` if you may not create FlowSchemas.
flowSchema: true

clusterNetworkPolicies:
  # Install and upgrade the ClusterNetworkPolicy CRD (experimental channel, which supports domain names), and the admission
  # policy `kith-crd`, which rejects its deletion or downgrade. Helm leaves a CRD alone that is newer or was installed by other
  # software. Argo CD cannot detect such a CRD, so set this to `false` if you have one.
  install: true

monitoring:
  # Create a PodMonitor for the Prometheus Operator. Requires `config.metrics.address`, for example `0.0.0.0:7951`.
  podMonitor: false
  # Create a PrometheusRule with the alerts described in docs/metrics.md.
  rules: false
  # Create a ConfigMap with a Grafana dashboard.
  dashboard: false
  # Labels by which the Prometheus Operator selects the PodMonitor and the rules. Example: `{release: kube-prometheus-stack}`.
  labels: {}

# Number or percentage of agents that a rolling update replaces at the same time.
maxUnavailable: 10%

userspaceWireGuard:
  # Run the wireguard-go container as privileged. This is needed only if the kernel lacks WireGuard and the runtime is crun or
  # runc 1.2.0 to 1.2.3, which deny other containers access to `/dev/net/tun`. `kith status` reports that case.
  privileged: false
  # Run the DaemonSet `kith-wireguard`, whose wireguard-go process takes over the tunnel while an agent's pod is replaced. Set this
  # to `false` if all nodes have kernel WireGuard, where it is idle. It is omitted if `config.wireguard.implementation` is `kernel`.
  standby: true

resources:
  # Resources of the agent (docs/install/sizing.md). The Go heap is limited to 75% of the memory limit, unless you set `GOMEMLIMIT`.
  agent:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 2Gi}
  # Resources of wireguard-go, which is idle if the kernel has WireGuard. If `config.wireguard.implementation` is `kernel`, the
  # default CPU request becomes 1m.
  wireguard:
    requests: {cpu: 50m, memory: 32Mi}
    limits: {memory: 512Mi}
