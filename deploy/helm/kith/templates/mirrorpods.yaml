{{- with .Values.mirrorPodNamespaces }}
# A kubelet can create mirror pods in any namespace and with any labels. This policy restricts the namespaces.
{{ include "kith.guardPolicy" (list $ "kith-mirror-pods") }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods]
  matchConditions:
    - name: is-node
      expression: has(request.userInfo.groups) && 'system:nodes' in request.userInfo.groups
  validations:
    - expression: request.namespace in {{ toJson . }}
      message: a kubelet may only create mirror pods in the namespaces listed in Kith's Helm value mirrorPodNamespaces
      reason: Forbidden
---
{{ include "kith.guardBinding" (list $ "kith-mirror-pods" "Deny") }}
{{- end }}
