{{/* Parts of the schemas of Kith's CRDs. */}}
{{- define "kith.labelSelector" -}}
{{- $key := "^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$" -}}
type: object
x-kubernetes-map-type: atomic
properties:
  matchLabels:
    type: object
    maxProperties: 64
    additionalProperties: {type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
    x-kubernetes-validations:
      - rule: self.all(key, key.matches('{{ $key }}'))
        message: every key must be a valid label key, such as app or example.com/team
  matchExpressions:
    type: array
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
