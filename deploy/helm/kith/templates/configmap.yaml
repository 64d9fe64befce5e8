{{- $namespace := include "kith.namespace" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: kith
  namespace: {{ $namespace }}
  labels:
    {{- include "kith.labels" $ | nindent 4 }}
data:
  kith.yaml: |
{{ include "kith.config" $ }}
