{{- /* Helm refuses to adopt a CRD that another installation has left, so such a CRD is used as it is. */ -}}
{{- $live := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "nodefirewalls.kith.network" | default dict -}}
{{- if or (not $live) (include "kith.owns" (list . $live)) -}}
# The CRD outlives the release, because deleting it deletes every NodeFirewall.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: nodefirewalls.kith.network
  labels:
    {{- include "kith.labels" . | nindent 4 }}
  annotations:
    {{- include "kith.keep" . | nindent 4 }}
spec:
  group: kith.network
  scope: Cluster
  names: {kind: NodeFirewall, listKind: NodeFirewallList, plural: nodefirewalls, singular: nodefirewall}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
        - {name: Enforced, type: string, jsonPath: '.status.conditions[?(@.type=="Enforced")].status'}
        - {name: Management-Restricted, type: string, jsonPath: '.status.conditions[?(@.type=="ManagementRestricted")].status'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: What hosts outside the cluster may reach on the selected nodes. Objects add up, and the rest is denied.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: >-
                {{ include "kith.mayMatchAll" "nodes" }}
                || {{ include "kith.hasRequirement" "self.spec.nodeSelector" }}
              fieldPath: .spec.nodeSelector
              message: "is empty, and explicit is set: select some nodes, or add nodes to matchAll"
            - rule: "!has(self.explicit) || !self.explicit || !has(self.spec.ingress) || self.spec.ingress.all(r, has(r.from))"
              fieldPath: .spec.ingress
              message: 'a rule omits from, and explicit is set: list the clients, or write [0.0.0.0/0, "::/0"]'
            - rule: >-
                {{ include "kith.mayMatchAll" "ports" }}
                || !has(self.spec.ingress) || self.spec.ingress.all(r, has(r.ports))
              fieldPath: .spec.ingress
              message: "a rule omits ports, and explicit is set: list the ports, or add ports to matchAll"
          properties:
            {{- include "kith.explicitFields" (list "nodes" "ports") | nindent 12 }}
            spec:
              type: object
              required: [nodeSelector]
              properties:
                nodeSelector:
                  description: Selects Nodes by their labels. An empty selector matches all.
                  {{- include "kith.labelSelector" . | nindent 18 }}
                ingress:
                  description: Each rule allows the connections that match all of its fields.
                  type: array
                  maxItems: 64
                  items:
                    type: object
                    minProperties: 1
                    properties:
                      {{- /* The API server would drop a null list, and so widen the rule. The policy kith-null-values refuses it. */}}
                      from:
                        description: CIDRs of the clients. Omit it to allow all clients.
                        type: array
                        nullable: true
                        minItems: 1
                        maxItems: 20000
                        items: {{ include "kith.cidr" . }}
                      to:
                        description: CIDRs of the addresses that clients connect to, before DNAT. Omit it for all addresses.
                        type: array
                        nullable: true
                        minItems: 1
                        maxItems: 64
                        items: {{ include "kith.cidr" . }}
                      ports:
                        description: The ports that clients connect to, before DNAT. Omit it to allow all ports and protocols.
                        type: array
                        nullable: true
                        minItems: 1
                        maxItems: 256
                        items:
                          type: object
                          required: [port]
                          properties:
                            port: {type: integer, minimum: 1, maximum: 65535}
                            endPort: {type: integer, minimum: 1, maximum: 65535, description: The last port of a range.}
                            protocol: {type: string, enum: [TCP, UDP, SCTP], description: The default is TCP.}
                          x-kubernetes-validations:
                            - rule: "!has(self.endPort) || self.endPort >= self.port"
                              message: endPort must not be below port
                management:
                  description: TCP 22, 9345 and the API server's port, which are open to all until a restriction is confirmed.
                  type: object
                  minProperties: 1
                  properties:
                    from:
                      description: CIDRs to which the management ports are restricted, once kith policy apply has confirmed them.
                      type: array
                      nullable: true
                      minItems: 1
                      maxItems: 1024
                      items: {{ include "kith.cidr" . }}
                    ports:
                      description: Further TCP ports that count as management ports.
                      type: array
                      nullable: true
                      minItems: 1
                      maxItems: 16
                      items: {type: integer, minimum: 1, maximum: 65535}
            status:
              type: object
              properties:
                confirmed:
                  description: The last confirmed restriction of the management ports. It stays in force while an edit is unconfirmed.
                  type: object
                  properties:
                    nodeSelector: {type: string}
                    from: {type: array, maxItems: 1024, items: {type: string, maxLength: 43}}
                    ports: {type: array, maxItems: 16, items: {type: integer}}
                conditions:
                  {{- include "kith.conditions" . | nindent 18 }}
{{- end }}
