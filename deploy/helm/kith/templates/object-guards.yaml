{{- /* Takes the CEL expression of a spec. Yields its node, namespace and pod selector, with {} for an absent one. */ -}}
{{- define "kith.selectorsOf" -}}
[{{ . }}.?nodeSelector.orValue(dyn({})),
{{ . }}.?subject.?namespaces.or({{ . }}.?subject.?pods.?namespaceSelector).orValue(dyn({})),
{{ . }}.?subject.?pods.?podSelector.orValue(dyn({}))]
{{- end }}

{{- /* kubectl apply drops nulls from the object that it sends, but keeps them in this annotation. */ -}}
{{- define "kith.appliedVariable" -}}
{{- $applied := "metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')" -}}
# The manifest as the user wrote it, if kubectl apply has changed it.
- name: applied
  expression: >-
    oldObject != null && oldObject.{{ $applied }}
    == object.{{ $applied }}
    ? '' : object.{{ $applied }}
{{- end }}

{{- /* The ingress rules that an update adds and removes. Needs the variables oldRules and newRules. */ -}}
{{- define "kith.changedRulesVariables" -}}
- name: added
  expression: variables.newRules.filter(r, !(r in variables.oldRules))
- name: removed
  expression: variables.oldRules.filter(r, !(r in variables.newRules))
{{- end }}

{{- /*
Takes a field of an ingress rule, and another field. Yields a condition that holds unless a rule has lost the field. Rules have no
names, so an added rule replaces a removed one if the other field is equal, or if more rules than before lack the field.
*/ -}}
{{- define "kith.keepsField" -}}
{{- $field := index . 0 }}{{ $other := index . 1 -}}
!variables.added.exists(a, !has(a.{{ $field }}) && variables.removed.exists(r, has(r.{{ $field }}) && a.?{{ $other }} == r.?{{ $other }}))
&& !(variables.removed.exists(r, has(r.{{ $field }}))
&& size(variables.added.filter(r, !has(r.{{ $field }}))) > size(variables.removed.filter(r, !has(r.{{ $field }}))))
{{- end }}
{{- $nullLabel := `"matchLabels":[{][^}]*":null` -}}

# Deleting a CRD deletes its objects. An empty CRD is guarded too, because an object can be created during the deletion.
# This policy follows the CRDs so that it still exists when `kubectl delete -f` reaches them.
{{ include "kith.guardPolicy" (list . "kith-keep-crds") }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [apiextensions.k8s.io]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [customresourcedefinitions]
        scope: "*"
  # resourceNames would not match the deletion of a collection, whose request has no name.
  matchConditions:
    - name: is-guarded
      expression: >-
        dyn(oldObject).spec.group == 'kith.network'
        && oldObject.metadata.?annotations[?'kith.network/allow-deletion'].orValue('') != 'true'
  validations:
    - expression: request.operation == 'UPDATE' && dyn(object).spec.versions.exists(v, v.served)
      messageExpression: >-
        'the CRD was kept, because every ' + dyn(oldObject).spec.names.kind + ' would be lost with it. To remove it anyway, ' +
        'uninstall Kith, or first run: kubectl annotate crd ' + oldObject.metadata.name + ' kith.network/allow-deletion=true'
      reason: Forbidden
---
{{ include "kith.guardBinding" (list . "kith-keep-crds" "Deny") }}
---
# An unset template value becomes null. Dropping the null would make a selector or a rule match more. The CRDs mark these
# fields as nullable, so that the API server keeps the null for this policy. A merge patch, which Helm sends, removes
# the null earlier, so a rule that loses its clients or ports is refused too.
{{ include "kith.guardPolicy" (list . "kith-null-values") }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [kith.network]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [egressgateways, nodefirewalls]
        scope: "*"
  variables:
    {{- include "kith.appliedVariable" . | nindent 4 }}
    # An unchanged spec is not checked, so that an object from an earlier release can still be annotated and deleted.
    - name: spec
      expression: "oldObject != null && dyn(oldObject).spec == dyn(object).spec ? dyn({}) : dyn(object).spec"
    - name: selectors
      expression: >-
        {{- include "kith.selectorsOf" "variables.spec" | nindent 8 }}
    # A trial may replace the version that an earlier trial has left, because both expire.
    - name: oldSpec
      expression: >-
        oldObject == null || [oldObject, object].all(o, o.metadata.?annotations[?'kith.network/trial'].orValue('') == 'lapses')
        ? dyn({}) : dyn(oldObject).spec
    - name: oldRules
      expression: variables.oldSpec.?ingress.orValue([])
    - name: newRules
      expression: variables.spec.?ingress.orValue([])
    {{- include "kith.changedRulesVariables" . | nindent 4 }}
  validations:
    - expression: >-
        !variables.applied.matches('{{ $nullLabel }}')
      messageExpression: >-
        'the label ' + variables.applied.find('{{ $nullLabel }}').find('"[^"]*":null').replace(':null', '') +
        ' in matchLabels has no value: set one, or write "" for an empty value'
    - expression: >-
        !variables.applied.matches('"match(Labels|Expressions)":null') && variables.selectors.all(s, s.all(k, s[k] != null))
      message: "a selector's matchLabels or matchExpressions has no value: set one, or remove the field"
    - expression: >-
        !variables.applied.matches('"(from|to|ports)":null')
        && (variables.spec.?ingress.orValue([]) + [variables.spec.?management.orValue(dyn({}))]).all(r, r.all(k, r[k] != null))
      message: "a field from, to or ports has no value: list the addresses or ports, or remove the rule"
    - expression: >-
        {{- include "kith.keepsField" (list "from" "ports") | nindent 8 }}
      message: 'an ingress rule lost its field from, and would allow all clients: list the clients, or write [0.0.0.0/0, "::/0"]'
    - expression: >-
        'ports' in dyn(object).?matchAll.orValue([]) ||
        {{- include "kith.keepsField" (list "ports" "from") | nindent 8 }}
      message: "an ingress rule lost its field ports, and would allow all ports: list the ports, or add ports to matchAll"
    - expression: >-
        dyn(object).spec.?management.?from.hasValue() || !variables.oldSpec.?management.?from.hasValue()
        || ['0.0.0.0/0', '::/0'].all(cidr, cidr in variables.oldSpec.management.from)
      message: 'management.from was removed, which would open the management ports: list the clients, or first apply [0.0.0.0/0, "::/0"]'
---
{{ include "kith.guardBinding" (list . "kith-null-values" "Deny") }}
---
# A merge patch, which Helm sends, removes a null before admission sees it. Only a comparison with the old object shows the
# effect. The agents apply the same comparison for their Event.
{{ include "kith.guardPolicy" (list . "kith-widening") }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [kith.network]
        apiVersions: [v1alpha1]
        operations: [UPDATE]
        resources: [egressgateways, nodefirewalls]
        scope: "*"
  variables:
    {{- range $age, $object := dict "old" "oldObject" "new" "object" }}
    - name: {{ $age }}
      expression: dyn({{ $object }}).spec
    - name: {{ $age }}Rules
      expression: variables.{{ $age }}.?ingress.orValue([])
    # For each selector, the label key of each requirement.
    - name: {{ $age }}Keys
      expression: >-
        {{- include "kith.selectorsOf" (print "variables." $age) | nindent 8 }}
        .map(s, (has(s.matchLabels) && s.matchLabels != null ? s.matchLabels.map(k, k) : [])
        + (has(s.matchExpressions) && s.matchExpressions != null ? s.matchExpressions.map(e, e.key) : []))
    {{- end }}
    {{- include "kith.changedRulesVariables" . | nindent 4 }}
  validations:
    {{- range $i, $noun := list "node" "namespace" "pod" }}
    - expression: >-
        size(variables.newKeys[{{ $i }}]) >= size(variables.oldKeys[{{ $i }}]) || variables.newKeys[{{ $i }}].exists(k, !(k in variables.oldKeys[{{ $i }}]))
      messageExpression: >-
        request.kind.kind + ' ' + request.name + ': the {{ $noun }} selector lost a requirement, and now selects ' +
        (size(variables.newKeys[{{ $i }}]) == 0 ? 'all' : 'more') + ' {{ $noun }}s'
    {{- end }}
    {{- range list (list "ports" "from" "ports") (list "to" "ports" "destinations") }}
    - expression: >-
        {{- include "kith.keepsField" . | nindent 8 }}
      messageExpression: >-
        'NodeFirewall ' + request.name + ': an ingress rule lost its field {{ first . }}, and now allows all {{ last . }}'
    {{- end }}
    - expression: "!variables.old.?management.?from.hasValue() || variables.new.?management.?from.hasValue()"
      messageExpression: >-
        'NodeFirewall ' + request.name + ': management.from was removed, so the object no longer restricts the management ports'
    - expression: "!dyn(oldObject).?explicit.orValue(false) || has(dyn(object).explicit)"
      messageExpression: >-
        request.kind.kind + ' ' + request.name + ': explicit was removed, so omissions are no longer refused'
    - expression: size(variables.old.?except.orValue([])) == 0 || size(variables.new.?except.orValue([])) > 0
      messageExpression: >-
        'EgressGateway ' + request.name + ': except was removed, so the object now applies to all of its destinations'
---
{{ include "kith.guardBinding" (list . "kith-widening" "Warn") }}
---
# Kubernetes defines which of its policies are valid, so a field without a value only causes a warning there.
{{ include "kith.guardPolicy" (list . "kith-policy-labels") }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [networking.k8s.io, policy.networking.k8s.io]
        apiVersions: [v1, v1beta1, v1alpha2]
        operations: [CREATE, UPDATE]
        resources: [networkpolicies, clusternetworkpolicies]
        scope: "*"
  variables:
    {{- include "kith.appliedVariable" . | nindent 4 }}
    {{- range $age, $object := dict "old" "oldObject" "new" "object" }}
    - name: {{ $age }}
      expression: dyn({{ $object }}).spec
    - name: {{ $age }}Rules
      expression: variables.{{ $age }}.?ingress.orValue([]) + variables.{{ $age }}.?egress.orValue([])
    # The peers of each rule, and then the subject, which has the fields of a peer.
    - name: {{ $age }}Peers
      expression: >-
        variables.{{ $age }}Rules.map(r, dyn(r.?from.or(r.?to).orValue([]))) + [dyn([variables.{{ $age }}.?subject.orValue(variables.{{ $age }})])]
    # The number of lists and selectors that match everything.
    - name: {{ $age }}Empty
      expression: >-
        size(variables.{{ $age }}Rules.filter(r, !has(r.ports) && !has(r.protocols)))
        + variables.{{ $age }}Peers.map(peers, size(peers) == 0 ? 1 : peers.map(p,
        size([p.?podSelector, p.?namespaceSelector, p.?namespaces, p.?nodes, p.?pods.?podSelector, p.?pods.?namespaceSelector]
        .filter(s, s.hasValue() && s.value().all(k, size(s.value()[k]) == 0)))).sum()).sum()
    {{- end }}
  validations:
    - expression: >-
        !variables.applied.matches('{{ $nullLabel }}|"(matchLabels|matchExpressions|from|to|ports|protocols)":null')
      messageExpression: >-
        request.kind.kind + ' ' + request.name + ': a label, selector or list has no value, so the policy may match more than intended'
    # Other clients send no null that admission could see. An update that adds a rule or a peer is not an omission.
    - expression: >-
        oldObject == null || size(variables.newRules) > size(variables.oldRules)
        || variables.newPeers.map(peers, size(peers)).sum() > variables.oldPeers.map(peers, size(peers)).sum()
        || variables.newEmpty <= variables.oldEmpty
      messageExpression: >-
        request.kind.kind + ' ' + request.name + ': a selector, or a list of peers or ports, became empty and now matches everything'
---
{{ include "kith.guardBinding" (list . "kith-policy-labels" "Warn") }}
---
# Audit mode on a Namespace switches its NetworkPolicies off, so it needs the permission to delete them. The subresources
# can change annotations too. The agents accept only this spelling of the value.
{{ include "kith.guardPolicy" (list . "kith-namespace-mode") }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [namespaces, namespaces/status, namespaces/finalize]
        scope: "*"
  matchConditions:
    - name: enters-audit-mode
      expression: >-
        object.metadata.?annotations[?'kith.network/mode'].orValue('') == 'audit'
        && (oldObject == null || oldObject.metadata.?annotations[?'kith.network/mode'].orValue('') != 'audit')
  validations:
    - expression: >-
        authorizer.group('networking.k8s.io').resource('networkpolicies').namespace(object.metadata.name).check('delete').allowed()
      message: audit mode switches the namespace's NetworkPolicies off, so it needs the permission to delete them
      reason: Forbidden
---
{{ include "kith.guardBinding" (list . "kith-namespace-mode" "Deny") }}
---
# Applying a manifest or other Helm values replaces the whole configuration. Omitting a key is also a documented way to
# restore its default, so the update is not refused. YAML has many spellings of a boolean, so every value counts as a
# protection unless it is recognizable as the default.
{{ include "kith.guardPolicy" (list . "kith-dropped-settings") }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [configmaps]
        scope: "*"
        resourceNames: [kith]
  validations:
    {{- range $key, $value := dict "encryptNodes" "true" "tenantAudit" "false" }}
    {{- $default := eq $value "true" | ternary "false" "true" }}
    - expression: >-
        !oldObject.?data[?'kith.yaml'].orValue('').matches('(?m)^[^#\n]*{{ $key }}')
        || oldObject.data['kith.yaml'].matches('(?m)^[^#\n]*{{ $key }}[^#[:alnum:]]*(?i:{{ $default }})')
        || object.?data[?'kith.yaml'].orValue('').matches('(?m)^[^#\n]*{{ $key }}')
      message: "the new configuration omits {{ $key }}: {{ $value }}, so each node loses that protection when its agent restarts"
    {{- end }}
---
{{ include "kith.guardBinding" (list . "kith-dropped-settings" "Warn") }}
