{{- /*
Sets the status conditions to Unknown when Helm deletes the agents. With node encryption, the hook runs before the deletion and
also turns that off, because nothing would otherwise remove the nodes' routes into the mesh. Otherwise it runs afterwards, so
that a pod that cannot start does not prevent the deletion. The lookup is empty in `helm template`, whose output may be applied
by a tool that would run the Job at once.
*/ -}}
{{- /* Takes a list of the hook and its weight. */ -}}
{{- define "kith.deleteHookMetadata" -}}
labels:
  app.kubernetes.io/name: kith-{{ first . }}
annotations:
  helm.sh/hook: {{ first . }}
  helm.sh/hook-weight: {{ last . | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- $namespace := include "kith.namespace" . }}
{{- $encrypts := eq (lower (toString .Values.config.encryptNodes)) "true" }}
{{- $hook := ternary "pre-delete" "post-delete" $encrypts }}
{{- if lookup "v1" "Namespace" "" "kube-system" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kith-{{ $hook }}
  namespace: {{ $namespace }}
  {{- include "kith.deleteHookMetadata" (list $hook 0) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kith-{{ $hook }}
  {{- include "kith.deleteHookMetadata" (list $hook 0) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [kith, kith-wireguard], verbs: [get, list]}
  - {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: [kith], verbs: [get, update]}
  - {apiGroups: [kith.network], resources: [egressgateways, nodefirewalls], verbs: [list]}
  - {apiGroups: [kith.network], resources: [egressgateways/status, nodefirewalls/status], verbs: [patch]}
  - {apiGroups: [policy.networking.k8s.io], resources: [clusternetworkpolicies], verbs: [list]}
  - {apiGroups: [policy.networking.k8s.io], resources: [clusternetworkpolicies/status], verbs: [patch]}
  {{- if $encrypts }}
  - {apiGroups: [""], resources: [nodes], verbs: [patch]}
  - {apiGroups: [admissionregistration.k8s.io], resources: [validatingadmissionpolicybindings], resourceNames: [kith-annotations], verbs: [delete]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kith-{{ $hook }}
  namespace: {{ $namespace }}
  {{- include "kith.deleteHookMetadata" (list $hook 0) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [kith, kith-uninstall], verbs: [get]}
  {{- $bindings := list (list "RoleBinding" "Role" (print "kith-" $hook)) (list "ClusterRoleBinding" "ClusterRole" (print "kith-" $hook)) }}
  {{- if $encrypts }}
  - {apiGroups: [""], resources: [pods/exec], verbs: [get, create]}
  {{- /* Only a holder of the agents' permissions may update their ClusterRole, so the Job gets that role too. */}}
  {{- $bindings = append $bindings (list "ClusterRoleBinding" "ClusterRole" "kith") }}
  {{- end }}
{{- range $bindings }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ index . 0 }}
metadata:
  name: kith-{{ $hook }}{{ if eq (index . 2) "kith" }}-agent{{ end }}
  {{- if eq (index . 0) "RoleBinding" }}
  namespace: {{ $namespace }}
  {{- end }}
  {{- include "kith.deleteHookMetadata" (list $hook 1) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ index . 1 }}, name: {{ index . 2 }}}
subjects:
  - {kind: ServiceAccount, name: kith-{{ $hook }}, namespace: {{ $namespace }}}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: kith-{{ $hook }}
  namespace: {{ $namespace }}
  {{- include "kith.deleteHookMetadata" (list $hook 2) | nindent 2 }}
spec:
  backoffLimit: 2
  activeDeadlineSeconds: {{ ternary 280 120 $encrypts }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kith-{{ $hook }}
    spec:
      serviceAccountName: kith-{{ $hook }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      restartPolicy: Never
      hostNetwork: true
      dnsPolicy: Default
      nodeSelector:
        kubernetes.io/os: linux
      # Not every taint, or the pod could be scheduled to an unreachable node.
      tolerations:
        {{- range list "node-role.kubernetes.io/control-plane" "node-role.kubernetes.io/etcd" "CriticalAddonsOnly" "node.kubernetes.io/not-ready" "node.kubernetes.io/unschedulable" "node.kubernetes.io/network-unavailable" "kith.network/agent-not-ready" }}
        - {key: {{ . }}, operator: Exists}
        {{- end }}
      containers:
        - name: prepare
          image: {{ include "kith.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/kith, uninstall, --prepare, --yes, --timeout=2m]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 10m, memory: 32Mi}
{{- end }}
