{{- /* Helm refuses to adopt a CRD that another installation has left, so such a CRD is used as it is. */ -}}
{{- $live := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "traffichistories.kith.network" | default dict -}}
{{- if or (not $live) (include "kith.owns" (list . $live)) -}}
# The traffic history of each namespace, which agents write if flows.history is set. The CRD outlives the release, because
# deleting it deletes the histories.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: traffichistories.kith.network
  labels:
    {{- include "kith.labels" . | nindent 4 }}
  annotations:
    {{- include "kith.keep" . | nindent 4 }}
spec:
  group: kith.network
  scope: Namespaced
  names: {kind: TrafficHistory, listKind: TrafficHistoryList, plural: traffichistories, singular: traffichistory}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      additionalPrinterColumns:
        - {name: Since, type: string, jsonPath: .since}
        - {name: Complete-Until, type: string, jsonPath: .completeUntil}
      schema:
        openAPIV3Schema:
          description: The distinct connections of a namespace's pods during the last 30 days. Kith's agents write it.
          type: object
          required: [formatVersion, since]
          # Keeps the fields of a newer format after a rollback.
          x-kubernetes-preserve-unknown-fields: true
          properties:
            formatVersion:
              description: Version of the format. An agent never changes an object whose version is newer than its own.
              type: integer
              minimum: 1
            since:
              description: When recording started.
              type: string
              format: date-time
            completeUntil:
              description: Every connection from since to this time has an entry or falls into a gap. Later ones may be missing.
              type: string
              format: date-time
            nextCheck:
              description: If this time has passed, recording has stopped.
              type: string
              format: date-time
            gaps:
              description: Periods in which connections may have gone unrecorded, with the node and the cause.
              type: array
              maxItems: 64
              items: {type: object, x-kubernetes-preserve-unknown-fields: true}
            entries:
              description: The distinct connections. subject and peer are keys of endpoints.
              type: array
              maxItems: 1000
              items: {type: object, x-kubernetes-preserve-unknown-fields: true}
            endpoints:
              description: The workloads, nodes, domains and external IPs that the entries refer to.
              type: object
              maxProperties: 2000
              x-kubernetes-map-type: atomic
              x-kubernetes-preserve-unknown-fields: true
            namespaces:
              description: The labels of the workloads' namespaces.
              type: object
              maxProperties: 1001
              x-kubernetes-map-type: atomic
              x-kubernetes-preserve-unknown-fields: true
{{- end }}
