{{- $namespace := include "kith.namespace" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kith
  namespace: {{ $namespace }}
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kith
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [pods, namespaces]
    verbs: [list, watch]
  - apiGroups: [""]
    # Flow records name the Service that a client connected to.
    resources: [services]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    # No pod CIDR may overlap a Service CIDR.
    resources: [servicecidrs]
    verbs: [list]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [list, watch]
  - apiGroups: [policy.networking.k8s.io]
    # Agents report status conditions. They cannot change a policy's spec.
    resources: [clusternetworkpolicies/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [nodes]
    # The admission policy kith-node narrows patch to the agent's own Node, and there to annotations kith.network/* and to
    # removing the taint kith.network/agent-not-ready.
    verbs: [get, list, watch, patch]
  - apiGroups: [""]
    resources: [nodes/status]
    # The same policy narrows this to NetworkUnavailable=False.
    verbs: [patch]
  - apiGroups: [events.k8s.io]
    # An Event is created in the namespace of the affected object.
    resources: [events]
    verbs: [create]
  - apiGroups: [kith.network]
    resources: [traffichistories]
    # Used only with flows.history. The admission policy kith-history narrows writes to one object per namespace.
    verbs: [get, create, update]
  - apiGroups: [kith.network]
    resources: [egressgateways, nodefirewalls]
    verbs: [list, watch]
  - apiGroups: [kith.network]
    resources: [egressgateways/status, nodefirewalls/status]
    verbs: [patch]
  - apiGroups: [admissionregistration.k8s.io]
    # Agents report admission policies that are missing or have been weakened.
    resources: [validatingadmissionpolicies, validatingadmissionpolicybindings]
    resourceNames: [kith-node, kith-annotations, kith-pod-cidrs, kith-secret, kith-status, kith-history]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: kith
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: kith
subjects:
  - kind: ServiceAccount
    name: kith
    namespace: {{ $namespace }}
{{- /* One Role per namespace: the agents' namespace may be one of the other two. */}}
{{- range uniq (list $namespace "kube-system" "default") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kith
  namespace: {{ . }}
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
rules:
  {{- if eq . $namespace }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [kith-gossip]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [secrets]
    # RBAC cannot restrict create by name. The admission policy kith-secret does.
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # Each agent publishes its status in a Lease. The admission policy kith-status narrows writes to the Lease of its own pod.
    verbs: [list, watch, create, update]
  - apiGroups: [apps]
    # With bootProtection, a stopping agent removes its saved rules if Kith is being uninstalled.
    resources: [daemonsets]
    resourceNames: [kith]
    verbs: [get, watch]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [kith]
    verbs: [get]
  {{- end }}
  {{- if eq . "kube-system" }}
  - apiGroups: [""]
    # The pod and Service CIDRs of a kubeadm cluster.
    resources: [configmaps]
    resourceNames: [kubeadm-config]
    verbs: [get]
  - apiGroups: [""]
    # The cluster DNS servers, whose responses are trusted for domain names in policies.
    resources: [services]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  {{- end }}
  {{- if eq . "default" }}
  - apiGroups: [discovery.k8s.io]
    # The API server's addresses, which policies can name and no pod CIDR may contain.
    resources: [endpointslices]
    resourceNames: [kubernetes]
    verbs: [get, watch]
  - apiGroups: [""]
    # Read only if that slice does not exist, as on k0s behind a load balancer.
    resources: [endpoints]
    resourceNames: [kubernetes]
    verbs: [get, watch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kith
  namespace: {{ . }}
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kith
subjects:
  - kind: ServiceAccount
    name: kith
    namespace: {{ $namespace }}
{{- end }}
---
# Read-only access for users and CI jobs that evaluate policies with the CLI. It exposes the pod specs of all namespaces, so it
# is neither bound nor aggregated by default.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kith-policy-reader
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [namespaces, nodes, pods, services]
    verbs: [get, list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [endpoints]
    resourceNames: [kubernetes]
    verbs: [get]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies, servicecidrs]
    verbs: [get, list, watch]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [get, list, watch]
  - apiGroups: [kith.network]
    resources: [egressgateways, nodefirewalls, traffichistories]
    verbs: [get, list, watch]
  - apiGroups: [""]
    # The agents' setting policy.tenantAudit decides which policies are enforced.
    resources: [configmaps]
    resourceNames: [kith]
    verbs: [get]
---
# Lets the built-in roles view, edit and admin read the traffic history of their namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kith-history-reader
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [kith.network]
    resources: [traffichistories]
    verbs: [get, list, watch]
