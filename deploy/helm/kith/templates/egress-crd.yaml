{{- /* Helm refuses to adopt a CRD that another installation has left, so such a CRD is used as it is. */ -}}
{{- $live := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "egressgateways.kith.network" | default dict -}}
{{- if or (not $live) (include "kith.owns" (list . $live)) -}}
# The CRD outlives the release, because deleting it deletes every EgressGateway.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: egressgateways.kith.network
  labels:
    {{- include "kith.labels" . | nindent 4 }}
  annotations:
    {{- include "kith.keep" . | nindent 4 }}
spec:
  group: kith.network
  scope: Cluster
  names: {kind: EgressGateway, listKind: EgressGatewayList, plural: egressgateways, singular: egressgateway}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
        - {name: Enforced, type: string, jsonPath: '.status.conditions[?(@.type=="Enforced")].status'}
        - {name: Available, type: string, jsonPath: '.status.conditions[?(@.type=="Available")].status'}
        - {name: Gateways, type: string, jsonPath: .status.gateways}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: Selected pods reach the listed destinations from one of the listed addresses, or not at all.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: >-
                {{ include "kith.mayMatchAll" "namespaces" }}
                || has(self.spec.subject.namespaces) && {{ include "kith.hasRequirement" "self.spec.subject.namespaces" }}
                || has(self.spec.subject.pods) && {{ include "kith.hasRequirement" "self.spec.subject.pods.namespaceSelector" }}
              fieldPath: .spec.subject
              message: "the namespace selector is empty, and explicit is set: select some namespaces, or add namespaces to matchAll"
            - rule: >-
                {{ include "kith.mayMatchAll" "pods" }}
                || !has(self.spec.subject.pods) || {{ include "kith.hasRequirement" "self.spec.subject.pods.podSelector" }}
              fieldPath: .spec.subject
              message: "the pod selector is empty, and explicit is set: select some pods, or add pods to matchAll"
          properties:
            {{- include "kith.explicitFields" (list "namespaces" "pods") | nindent 12 }}
            spec:
              type: object
              required: [subject, destinations, nodes, addresses]
              properties:
                subject:
                  description: The pods, as in a ClusterNetworkPolicy. Pods with hostNetwork are never selected.
                  type: object
                  x-kubernetes-validations:
                    - rule: has(self.namespaces) != has(self.pods)
                      message: set either namespaces or pods
                  properties:
                    namespaces:
                      description: Selects all pods in the namespaces with these labels.
                      {{- include "kith.labelSelector" . | nindent 22 }}
                    pods:
                      type: object
                      required: [namespaceSelector, podSelector]
                      properties:
                        namespaceSelector:
                          description: Selects namespaces by their labels. An empty selector matches all.
                          {{- include "kith.labelSelector" . | nindent 26 }}
                        podSelector:
                          description: Selects pods in those namespaces by their labels. An empty selector matches all.
                          {{- include "kith.labelSelector" . | nindent 26 }}
                destinations:
                  description: CIDRs outside the cluster. Pod, node, Service and API server addresses never match.
                  type: array
                  minItems: 1
                  maxItems: 1024
                  items: {{ include "kith.cidr" . }}
                except:
                  description: CIDRs within the destinations to which this object does not apply.
                  type: array
                  maxItems: 1024
                  items: {{ include "kith.cidr" . }}
                nodes:
                  description: Names of the gateway Nodes, in order of preference.
                  type: array
                  minItems: 1
                  maxItems: 8
                  items: {type: string, maxLength: 253, pattern: '^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$'}
                  x-kubernetes-validations:
                    - rule: self.all(a, self.exists_one(b, a == b))
                      message: list each Node once
                addresses:
                  description: The permitted source IPs. A node serves while one of them is on an interface. Kith assigns none.
                  type: array
                  minItems: 1
                  maxItems: 16
                  items:
                    type: string
                    maxLength: 39
                    x-kubernetes-validations:
                      {{- $octet := "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])" }}
                      - rule: self.matches('^({{ $octet }}([.]{{ $octet }}){3}|[0-9a-fA-F]{0,4}(:[0-9a-fA-F]{0,4}){2,7})$')
                        message: must be an IP without a prefix length, such as 192.0.2.10 or 2001:db8::10
                priority:
                  description: Of overlapping objects, the one with the lower number applies. Objects without one come last, oldest first.
                  type: integer
                  format: int32
                  minimum: 0
                  maximum: 1000
                probeTargets:
                  description: TCP servers, as IP:PORT. Nodes avoid a gateway that can connect to none of them from its address.
                  type: array
                  maxItems: 4
                  items:
                    type: string
                    maxLength: 47
                    x-kubernetes-validations:
                      {{- $port := "([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])" }}
                      - rule: self.matches(r'^({{ $octet }}([.]{{ $octet }}){3}|\[[0-9a-fA-F]{0,4}(:[0-9a-fA-F]{0,4}){2,7}\]):{{ $port }}$')
                        message: must be an IP with a port, such as 192.0.2.10:443 or [2001:db8::10]:443
            status:
              type: object
              properties:
                gateways:
                  description: The gateways in use, separated by commas.
                  type: string
                  maxLength: 2048
                conditions:
                  {{- include "kith.conditions" . | nindent 18 }}
{{- end }}
