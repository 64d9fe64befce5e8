{{/* Parts of the schemas of Kith's CRDs. */}}
{{- define "kith.labelSelector" -}}
{{- $key := "^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$" -}}
type: object
x-kubernetes-map-type: atomic
properties:
  {{- /* The API server would drop a null that is not nullable, and so widen the selector. */}}
  matchLabels:
    type: object
    nullable: true
    maxProperties: 64
    additionalProperties: {type: string, nullable: true, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
    x-kubernetes-validations:
      - rule: self.all(key, key.matches('{{ $key }}'))
        message: every key must be a valid label key, such as app or example.com/team
      - rule: self.all(key, type(self[key]) == string)
        message: 'a label has no value: set one, or write "" for an empty value'
  matchExpressions:
    type: array
    nullable: true
    maxItems: 64
    items:
      type: object
      required: [key, operator]
      properties:
        key: {type: string, maxLength: 317, pattern: '{{ $key }}'}
        operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
        values:
          type: array
          maxItems: 256
          items: {type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
      x-kubernetes-validations:
        - rule: (self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)
          message: In and NotIn need values, and Exists and DoesNotExist take none
{{- end -}}

{{- define "kith.conditions" -}}
type: array
maxItems: 16
x-kubernetes-list-type: map
x-kubernetes-list-map-keys: [type]
items:
  type: object
  required: [type, status, reason, message, lastTransitionTime]
  properties:
    type: {type: string, maxLength: 316}
    status: {type: string, enum: ["True", "False", Unknown]}
    reason: {type: string, maxLength: 1024}
    message: {type: string, maxLength: 32768}
    observedGeneration: {type: integer, format: int64}
    lastTransitionTime: {type: string, format: date-time}
{{- end -}}

{{- /*
Takes the values of matchAll. Both fields are outside the spec, where stored objects have them.
*/ -}}
{{- define "kith.explicitFields" -}}
explicit:
  description: Refuse a selector or a rule that matches everything because it is empty or omitted, except as listed in matchAll.
  type: boolean
matchAll:
  description: What the object is meant to match in full. It is needed with explicit, and by an update that removes the ports of a rule.
  type: array
  maxItems: {{ len . }}
  items: {type: string, maxLength: 16, enum: [{{ join ", " . }}]}
{{- end -}}

{{- /* Takes a value of matchAll. Yields a CEL condition that holds if the object may match everything of that sort. */ -}}
{{- define "kith.mayMatchAll" -}}
!has(self.explicit) || !self.explicit || has(self.matchAll) && '{{ . }}' in self.matchAll
{{- end -}}

{{- /* Takes the CEL expression of a selector. Yields a condition that holds if the selector is not empty. */ -}}
{{- define "kith.hasRequirement" -}}
(has({{ . }}.matchLabels) && size({{ . }}.matchLabels) > 0 || has({{ . }}.matchExpressions) && size({{ . }}.matchExpressions) > 0)
{{- end -}}

{{- /* The schema of a CIDR. The format alone admits leading zeros, which the agents reject as ambiguous. */ -}}
{{- define "kith.cidr" -}}
{{- $number := "(0|[1-9][0-9]*)" -}}
{type: string, format: cidr, maxLength: 43, pattern: '^([0-9a-fA-F]{0,4}:)*([0-9a-fA-F]{0,4}|{{ $number }}([.]{{ $number }}){3})/{{ $number }}$'}
{{- end }}
