{{- /*
Helm deletes an object that is no longer rendered, and earlier charts did not mark the namespace to be kept. A namespace that
this release owns is therefore always rendered. Kubernetes' built-in namespaces already exist.
*/ -}}
{{- $namespace := include "kith.namespace" . }}
{{- range uniq (list $namespace .Release.Namespace "kith-system") }}
{{- $create := and $.Values.createNamespace (eq . $namespace) (not (has . (list "default" "kube-system"))) }}
{{- if or $create (include "kith.owns" (list $ (lookup "v1" "Namespace" "" .))) }}
---
apiVersion: v1
kind: Namespace
metadata:
  name: {{ . }}
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
    # The agent needs hostNetwork, hostPath volumes and NET_ADMIN.
    pod-security.kubernetes.io/enforce: privileged
  annotations:
    {{- include "kith.keep" $ | nindent 4 }}
{{- end }}
{{- end }}
