# Everything Kith needs in a cluster: kubectl apply -f kith.yaml
# To uninstall, use uninstall.yaml, which keeps your policies and the namespace.
# Generated from the chart helm/kith by `make generate`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
    api-approved.kubernetes.io: https://github.com/kubernetes-sigs/network-policy-api/pull/347
    policy.networking.k8s.io/bundle-version: v0.3.0
    policy.networking.k8s.io/channel: experimental
  name: clusternetworkpolicies.policy.networking.k8s.io
spec:
  group: policy.networking.k8s.io
  names:
    kind: ClusterNetworkPolicy
    listKind: ClusterNetworkPolicyList
    plural: clusternetworkpolicies
    shortNames:
    - cnp
    singular: clusternetworkpolicy
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.tier
      name: Tier
      type: string
    - jsonPath: .spec.priority
      name: Priority
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha2
    schema:
      openAPIV3Schema:
        description: ClusterNetworkPolicy is a cluster-wide network policy resource.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: Spec defines the desired behavior of ClusterNetworkPolicy.
            properties:
              egress:
                description: |-
                  Egress is the list of Egress rules to be applied to the selected pods.

                  A maximum of 25 rules is allowed in this block.

                  The relative precedence of egress rules within a single CNP object
                  (all of which share the priority) will be determined by the order
                  in which the rule is written.
                  Thus, a rule that appears at the top of the egress rules
                  would take the highest precedence.
                  CNPs with no egress rules do not affect egress traffic.
                items:
                  description: |-
                    ClusterNetworkPolicyEgressRule describes an action to take on a particular
                    set of traffic originating from pods selected by a ClusterNetworkPolicy's
                    Subject field.

                    <network-policy-api:experimental:validation>
                  properties:
                    action:
                      description: |-
                        Action specifies the effect this rule will have on matching
                        traffic. Currently, the following actions are supported:

                        - Accept: Accepts the selected traffic, including replies to that
                          traffic and related ICMP traffic. No further egress
                          ClusterNetworkPolicy or NetworkPolicy rules will be processed
                          but any ingress rules at the destination do apply.

                        - Deny: Drops the selected traffic. No further ClusterNetworkPolicy or
                          NetworkPolicy rules will be processed.

                        - Pass: Skips all further ClusterNetworkPolicy rules in the
                          current tier for the selected traffic, and passes
                          evaluation to the next tier.
                      enum:
                      - Accept
                      - Deny
                      - Pass
                      type: string
                    name:
                      description: |-
                        Name is an identifier for this rule, that may be no more than
                        100 characters in length. This field should be used by the implementation
                        to help improve observability, readability and error-reporting
                        for any applied policies.
                      maxLength: 100
                      type: string
                    protocols:
                      description: |-
                        Protocols allows for more fine-grain matching of traffic on
                        protocol-specific attributes such as the port. If
                        unspecified, protocol-specific attributes will not be used
                        to match traffic.
                      items:
                        description: |-
                          ClusterNetworkPolicyProtocol describes additional protocol-specific match rules.
                          Exactly one field must be set.
                        maxProperties: 1
                        minProperties: 1
                        properties:
                          destinationNamedPort:
                            description: |-
                              DestinationNamedPort selects a destination port on a pod based on the
                              ContainerPort name. You can't use this in a rule that targets resources
                              without named ports (e.g. Nodes or Networks).

                              <network-policy-api:experimental>
                            type: string
                          sctp:
                            description: SCTP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                          tcp:
                            description: TCP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                          udp:
                            description: UDP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                        type: object
                      maxItems: 25
                      minItems: 1
                      type: array
                    to:
                      description: |-
                        To is the list of destinations whose traffic this rule applies to. If any
                        element matches the destination of outgoing traffic then the specified
                        action is applied. This field must be defined and contain at least one
                        item.
                      items:
                        description: |-
                          ClusterNetworkPolicyEgressPeer defines a peer to allow traffic to.

                          Exactly one of the fields must be set for a given peer and this is enforced
                          by the validation rules on the CRD. If an implementation sees no fields are
                          set then it can infer that the deployed CRD is of an incompatible version
                          with an unknown field.  In that case it should fail closed.

                          For "Accept" rules, "fail closed" means: "treat the rule as matching no
                          traffic". For "Deny" and "Pass" rules, "fail closed" means: "treat the rule
                          as a 'Deny all' rule".
                        maxProperties: 1
                        minProperties: 1
                        properties:
                          domainNames:
                            description: |-
                              DomainNames provides a way to specify domain names as peers.

                              DomainNames is only supported for Accept rules. In order to control
                              access, DomainNames Accept rules should be used with a lower precedence
                              egress deny -- this allows the admin to maintain an explicit "allowlist"
                              of reachable domains.

                              DomainNames can have up to 25 domain names specified in one rule.

                              <network-policy-api:experimental>
                            items:
                              description: |-
                                DomainName describes one or more domain names to be used as a peer.

                                DomainName can be an exact match, or use the wildcard specifier '*' to match
                                one or more labels.

                                '*', the wildcard specifier, matches one or more entire labels. It does not
                                support partial matches. '*' may only be specified as a prefix.

                                Examples:
                                  - `kubernetes.io` matches only `kubernetes.io`.
                                    It does not match "www.kubernetes.io", "blog.kubernetes.io",
                                    "my-kubernetes.io", or "wikipedia.org".
                                  - `blog.kubernetes.io` matches only "blog.kubernetes.io".
                                    It does not match "www.kubernetes.io" or "kubernetes.io".
                                  - `*.kubernetes.io` matches subdomains of kubernetes.io.
                                    "www.kubernetes.io", "blog.kubernetes.io", and
                                    "latest.blog.kubernetes.io" match, however "kubernetes.io", and
                                    "wikipedia.org" do not.
                              pattern: ^(\*\.)?([a-zA-Z0-9]([-a-zA-Z0-9_]*[a-zA-Z0-9])?\.)+[a-zA-Z0-9]([-a-zA-Z0-9_]*[a-zA-Z0-9])?\.?$
                              type: string
                            maxItems: 25
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: set
                          namespaces:
                            description: |-
                              Namespaces defines a way to select all pods within a set of Namespaces.
                              Note that host-networked pods are not included in this type of peer.
                            properties:
                              matchExpressions:
                                description: matchExpressions is a list of label selector
                                  requirements. The requirements are ANDed.
                                items:
                                  description: |-
                                    A label selector requirement is a selector that contains values, a key, and an operator that
                                    relates the key and values.
                                  properties:
                                    key:
                                      description: key is the label key that the selector
                                        applies to.
                                      type: string
                                    operator:
                                      description: |-
                                        operator represents a key's relationship to a set of values.
                                        Valid operators are In, NotIn, Exists and DoesNotExist.
                                      type: string
                                    values:
                                      description: |-
                                        values is an array of string values. If the operator is In or NotIn,
                                        the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                        the values array must be empty. This array is replaced during a strategic
                                        merge patch.
                                      items:
                                        type: string
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  required:
                                  - key
                                  - operator
                                  type: object
                                type: array
                                x-kubernetes-list-type: atomic
                              matchLabels:
                                additionalProperties:
                                  type: string
                                description: |-
                                  matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                  map is equivalent to an element of matchExpressions, whose key field is "key", the
                                  operator is "In", and the values array contains only "value". The requirements are ANDed.
                                type: object
                            type: object
                            x-kubernetes-map-type: atomic
                          networks:
                            description: |-
                              Networks defines a way to select peers via CIDR blocks.
                              This is intended for representing entities that live outside the cluster,
                              which can't be selected by pods, namespaces and nodes peers, but note
                              that cluster-internal traffic will be checked against the rule as
                              well. So if you Accept or Deny traffic to `"0.0.0.0/0"`, that will allow
                              or deny all IPv4 pod-to-pod traffic as well. If you don't want that,
                              add a rule that Passes all pod traffic before the Networks rule.

                              Networks matches both regular IP traffic and ICMP traffic to/from
                              the specified CIDRs. For example, a Networks entry of "0.0.0.0/0"
                              will match both IPv4 and ICMP traffic, while "::/0" will match
                              both IPv6 and ICMPv6 traffic.

                              Each item in Networks should be provided in the CIDR format and should be
                              IPv4 or IPv6, for example "10.0.0.0/8" or "fd00::/8".

                              Networks can have up to 25 CIDRs specified.
                            items:
                              description: |-
                                CIDR is an IP address range in CIDR notation
                                (for example, "10.0.0.0/8" or "fd00::/8").
                              maxLength: 43
                              type: string
                              format: cidr
                            maxItems: 25
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: set
                          nodes:
                            description: |-
                              Nodes defines a way to select a set of nodes in
                              the cluster (based on the node's labels). It selects
                              the nodeIPs as the peer type by matching on the IPs
                              present in the node.Status.Addresses field of the node.
                              This field follows standard label selector
                              semantics; if present but empty, it selects all Nodes.

                              <network-policy-api:experimental>
                            properties:
                              matchExpressions:
                                description: matchExpressions is a list of label selector
                                  requirements. The requirements are ANDed.
                                items:
                                  description: |-
                                    A label selector requirement is a selector that contains values, a key, and an operator that
                                    relates the key and values.
                                  properties:
                                    key:
                                      description: key is the label key that the selector
                                        applies to.
                                      type: string
                                    operator:
                                      description: |-
                                        operator represents a key's relationship to a set of values.
                                        Valid operators are In, NotIn, Exists and DoesNotExist.
                                      type: string
                                    values:
                                      description: |-
                                        values is an array of string values. If the operator is In or NotIn,
                                        the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                        the values array must be empty. This array is replaced during a strategic
                                        merge patch.
                                      items:
                                        type: string
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  required:
                                  - key
                                  - operator
                                  type: object
                                type: array
                                x-kubernetes-list-type: atomic
                              matchLabels:
                                additionalProperties:
                                  type: string
                                description: |-
                                  matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                  map is equivalent to an element of matchExpressions, whose key field is "key", the
                                  operator is "In", and the values array contains only "value". The requirements are ANDed.
                                type: object
                            type: object
                            x-kubernetes-map-type: atomic
                          pods:
                            description: |-
                              Pods defines a way to select a set of pods in
                              a set of namespaces. Note that host-networked pods
                              are not included in this type of peer.
                            properties:
                              namespaceSelector:
                                description: |-
                                  NamespaceSelector follows standard label selector
                                  semantics; if empty, it selects all Namespaces.
                                properties:
                                  matchExpressions:
                                    description: matchExpressions is a list of label
                                      selector requirements. The requirements are
                                      ANDed.
                                    items:
                                      description: |-
                                        A label selector requirement is a selector that contains values, a key, and an operator that
                                        relates the key and values.
                                      properties:
                                        key:
                                          description: key is the label key that the
                                            selector applies to.
                                          type: string
                                        operator:
                                          description: |-
                                            operator represents a key's relationship to a set of values.
                                            Valid operators are In, NotIn, Exists and DoesNotExist.
                                          type: string
                                        values:
                                          description: |-
                                            values is an array of string values. If the operator is In or NotIn,
                                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                            the values array must be empty. This array is replaced during a strategic
                                            merge patch.
                                          items:
                                            type: string
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  matchLabels:
                                    additionalProperties:
                                      type: string
                                    description: |-
                                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                                    type: object
                                type: object
                                x-kubernetes-map-type: atomic
                              podSelector:
                                description: |-
                                  PodSelector is used to explicitly select pods within a namespace;
                                  if empty, it selects all Pods.
                                properties:
                                  matchExpressions:
                                    description: matchExpressions is a list of label
                                      selector requirements. The requirements are
                                      ANDed.
                                    items:
                                      description: |-
                                        A label selector requirement is a selector that contains values, a key, and an operator that
                                        relates the key and values.
                                      properties:
                                        key:
                                          description: key is the label key that the
                                            selector applies to.
                                          type: string
                                        operator:
                                          description: |-
                                            operator represents a key's relationship to a set of values.
                                            Valid operators are In, NotIn, Exists and DoesNotExist.
                                          type: string
                                        values:
                                          description: |-
                                            values is an array of string values. If the operator is In or NotIn,
                                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                            the values array must be empty. This array is replaced during a strategic
                                            merge patch.
                                          items:
                                            type: string
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  matchLabels:
                                    additionalProperties:
                                      type: string
                                    description: |-
                                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                                    type: object
                                type: object
                                x-kubernetes-map-type: atomic
                            required:
                            - podSelector
                            type: object
                        type: object
                      maxItems: 25
                      minItems: 1
                      type: array
                  required:
                  - action
                  - to
                  type: object
                  x-kubernetes-validations:
                  - message: networks/nodes/domainNames peer cannot be set with namedPorts
                      since there are no namedPorts for networks/nodes/domainNames
                    rule: '!(self.to.exists(peer, has(peer.networks) || has(peer.nodes)
                      || has(peer.domainNames)) && has(self.protocols) && self.protocols.exists(protocol,
                      has(protocol.destinationNamedPort)))'
                maxItems: 25
                type: array
              ingress:
                description: |-
                  Ingress is the list of Ingress rules to be applied to the selected pods.

                  A maximum of 25 rules is allowed in this block.

                  The relative precedence of ingress rules within a single CNP object
                  (all of which share the priority) will be determined by the order
                  in which the rule is written.
                  Thus, a rule that appears at the top of the ingress rules
                  would take the highest precedence.
                  CNPs with no ingress rules do not affect ingress traffic.
                items:
                  description: |-
                    ClusterNetworkPolicyIngressRule describes an action to take on a particular
                    set of traffic destined for pods selected by a ClusterNetworkPolicy's
                    Subject field.
                  properties:
                    action:
                      description: |-
                        Action specifies the effect this rule will have on matching
                        traffic. Currently, the following actions are supported:

                        - Accept: Accepts the selected traffic, including replies to that
                          traffic and related ICMP traffic. No further ingress
                          ClusterNetworkPolicy or NetworkPolicy rules will be processed.

                          Note: while Accept ensures traffic is accepted by
                          Kubernetes network policy, it is still possible that the
                          packet is blocked in other ways: custom nftable rules,
                          high-layers e.g. service mesh.

                        - Deny: Drops the selected traffic. No further
                          ClusterNetworkPolicy or NetworkPolicy rules will be
                          processed.

                        - Pass: Skips all further ClusterNetworkPolicy rules in the
                          current tier for the selected traffic, and passes
                          evaluation to the next tier.
                      enum:
                      - Accept
                      - Deny
                      - Pass
                      type: string
                    from:
                      description: |-
                        From is the list of sources whose traffic this rule applies to.
                        If any element matches the source of incoming
                        traffic then the specified action is applied.
                        This field must be defined and contain at least one item.
                      items:
                        description: |-
                          ClusterNetworkPolicyIngressPeer defines a peer to allow traffic from.

                          Exactly one of the fields must be set for a given peer and this is enforced
                          by the validation rules on the CRD. If an implementation sees no fields are
                          set then it can infer that the deployed CRD is of an incompatible version
                          with an unknown field.  In that case it should fail closed.

                          For "Accept" rules, "fail closed" means: "treat the rule as matching no
                          traffic". For "Deny" and "Pass" rules, "fail closed" means: "treat the rule
                          as a 'Deny all' rule".
                        maxProperties: 1
                        minProperties: 1
                        properties:
                          namespaces:
                            description: |-
                              Namespaces defines a way to select all pods within a set of Namespaces.
                              Note that host-networked pods are not included in this type of peer.
                            properties:
                              matchExpressions:
                                description: matchExpressions is a list of label selector
                                  requirements. The requirements are ANDed.
                                items:
                                  description: |-
                                    A label selector requirement is a selector that contains values, a key, and an operator that
                                    relates the key and values.
                                  properties:
                                    key:
                                      description: key is the label key that the selector
                                        applies to.
                                      type: string
                                    operator:
                                      description: |-
                                        operator represents a key's relationship to a set of values.
                                        Valid operators are In, NotIn, Exists and DoesNotExist.
                                      type: string
                                    values:
                                      description: |-
                                        values is an array of string values. If the operator is In or NotIn,
                                        the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                        the values array must be empty. This array is replaced during a strategic
                                        merge patch.
                                      items:
                                        type: string
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  required:
                                  - key
                                  - operator
                                  type: object
                                type: array
                                x-kubernetes-list-type: atomic
                              matchLabels:
                                additionalProperties:
                                  type: string
                                description: |-
                                  matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                  map is equivalent to an element of matchExpressions, whose key field is "key", the
                                  operator is "In", and the values array contains only "value". The requirements are ANDed.
                                type: object
                            type: object
                            x-kubernetes-map-type: atomic
                          pods:
                            description: |-
                              Pods defines a way to select a set of pods in
                              a set of namespaces. Note that host-networked pods
                              are not included in this type of peer.
                            properties:
                              namespaceSelector:
                                description: |-
                                  NamespaceSelector follows standard label selector
                                  semantics; if empty, it selects all Namespaces.
                                properties:
                                  matchExpressions:
                                    description: matchExpressions is a list of label
                                      selector requirements. The requirements are
                                      ANDed.
                                    items:
                                      description: |-
                                        A label selector requirement is a selector that contains values, a key, and an operator that
                                        relates the key and values.
                                      properties:
                                        key:
                                          description: key is the label key that the
                                            selector applies to.
                                          type: string
                                        operator:
                                          description: |-
                                            operator represents a key's relationship to a set of values.
                                            Valid operators are In, NotIn, Exists and DoesNotExist.
                                          type: string
                                        values:
                                          description: |-
                                            values is an array of string values. If the operator is In or NotIn,
                                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                            the values array must be empty. This array is replaced during a strategic
                                            merge patch.
                                          items:
                                            type: string
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  matchLabels:
                                    additionalProperties:
                                      type: string
                                    description: |-
                                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                                    type: object
                                type: object
                                x-kubernetes-map-type: atomic
                              podSelector:
                                description: |-
                                  PodSelector is used to explicitly select pods within a namespace;
                                  if empty, it selects all Pods.
                                properties:
                                  matchExpressions:
                                    description: matchExpressions is a list of label
                                      selector requirements. The requirements are
                                      ANDed.
                                    items:
                                      description: |-
                                        A label selector requirement is a selector that contains values, a key, and an operator that
                                        relates the key and values.
                                      properties:
                                        key:
                                          description: key is the label key that the
                                            selector applies to.
                                          type: string
                                        operator:
                                          description: |-
                                            operator represents a key's relationship to a set of values.
                                            Valid operators are In, NotIn, Exists and DoesNotExist.
                                          type: string
                                        values:
                                          description: |-
                                            values is an array of string values. If the operator is In or NotIn,
                                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                            the values array must be empty. This array is replaced during a strategic
                                            merge patch.
                                          items:
                                            type: string
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  matchLabels:
                                    additionalProperties:
                                      type: string
                                    description: |-
                                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                                    type: object
                                type: object
                                x-kubernetes-map-type: atomic
                            required:
                            - podSelector
                            type: object
                        type: object
                      maxItems: 25
                      minItems: 1
                      type: array
                    name:
                      description: |-
                        Name is an identifier for this rule, that may be no more than
                        100 characters in length. This field should be used by the implementation
                        to help improve observability, readability and error-reporting
                        for any applied policies.
                      maxLength: 100
                      type: string
                    protocols:
                      description: |-
                        Protocols allows for more fine-grain matching of traffic on
                        protocol-specific attributes such as the port. If
                        unspecified, protocol-specific attributes will not be used
                        to match traffic.
                      items:
                        description: |-
                          ClusterNetworkPolicyProtocol describes additional protocol-specific match rules.
                          Exactly one field must be set.
                        maxProperties: 1
                        minProperties: 1
                        properties:
                          destinationNamedPort:
                            description: |-
                              DestinationNamedPort selects a destination port on a pod based on the
                              ContainerPort name. You can't use this in a rule that targets resources
                              without named ports (e.g. Nodes or Networks).

                              <network-policy-api:experimental>
                            type: string
                          sctp:
                            description: SCTP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                          tcp:
                            description: TCP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                          udp:
                            description: UDP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                        type: object
                      maxItems: 25
                      minItems: 1
                      type: array
                  required:
                  - action
                  - from
                  type: object
                maxItems: 25
                type: array
              priority:
                description: |-
                  Priority is a value from 0 to 1000 indicating the precedence of
                  the policy within its tier. Policies with lower priority values have
                  higher precedence, and are checked before policies with higher priority
                  values in the same tier. All Admin tier rules have higher precedence than
                  NetworkPolicy or Baseline tier rules.
                  If two (or more) policies in the same tier with the same priority
                  could match a connection, then the implementation can apply any of the
                  matching policies to the connection, and there is no way for the user to
                  reliably determine which one it will choose. Administrators must be
                  careful about assigning the priorities for policies with rules that will
                  match many connections, and ensure that policies have unique priority
                  values in cases where ambiguity would be unacceptable.
                format: int32
                maximum: 1000
                minimum: 0
                type: integer
              subject:
                description: Subject defines the pods to which this ClusterNetworkPolicy
                  applies.
                maxProperties: 1
                minProperties: 1
                properties:
                  namespaces:
                    description: Namespaces is used to select pods via namespace selectors.
                    properties:
                      matchExpressions:
                        description: matchExpressions is a list of label selector
                          requirements. The requirements are ANDed.
                        items:
                          description: |-
                            A label selector requirement is a selector that contains values, a key, and an operator that
                            relates the key and values.
                          properties:
                            key:
                              description: key is the label key that the selector
                                applies to.
                              type: string
                            operator:
                              description: |-
                                operator represents a key's relationship to a set of values.
                                Valid operators are In, NotIn, Exists and DoesNotExist.
                              type: string
                            values:
                              description: |-
                                values is an array of string values. If the operator is In or NotIn,
                                the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                the values array must be empty. This array is replaced during a strategic
                                merge patch.
                              items:
                                type: string
                              type: array
                              x-kubernetes-list-type: atomic
                          required:
                          - key
                          - operator
                          type: object
                        type: array
                        x-kubernetes-list-type: atomic
                      matchLabels:
                        additionalProperties:
                          type: string
                        description: |-
                          matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                          map is equivalent to an element of matchExpressions, whose key field is "key", the
                          operator is "In", and the values array contains only "value". The requirements are ANDed.
                        type: object
                    type: object
                    x-kubernetes-map-type: atomic
                  pods:
                    description: Pods is used to select pods via namespace AND pod
                      selectors.
                    properties:
                      namespaceSelector:
                        description: |-
                          NamespaceSelector follows standard label selector
                          semantics; if empty, it selects all Namespaces.
                        properties:
                          matchExpressions:
                            description: matchExpressions is a list of label selector
                              requirements. The requirements are ANDed.
                            items:
                              description: |-
                                A label selector requirement is a selector that contains values, a key, and an operator that
                                relates the key and values.
                              properties:
                                key:
                                  description: key is the label key that the selector
                                    applies to.
                                  type: string
                                operator:
                                  description: |-
                                    operator represents a key's relationship to a set of values.
                                    Valid operators are In, NotIn, Exists and DoesNotExist.
                                  type: string
                                values:
                                  description: |-
                                    values is an array of string values. If the operator is In or NotIn,
                                    the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                    the values array must be empty. This array is replaced during a strategic
                                    merge patch.
                                  items:
                                    type: string
                                  type: array
                                  x-kubernetes-list-type: atomic
                              required:
                              - key
                              - operator
                              type: object
                            type: array
                            x-kubernetes-list-type: atomic
                          matchLabels:
                            additionalProperties:
                              type: string
                            description: |-
                              matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                              map is equivalent to an element of matchExpressions, whose key field is "key", the
                              operator is "In", and the values array contains only "value". The requirements are ANDed.
                            type: object
                        type: object
                        x-kubernetes-map-type: atomic
                      podSelector:
                        description: |-
                          PodSelector is used to explicitly select pods within a namespace;
                          if empty, it selects all Pods.
                        properties:
                          matchExpressions:
                            description: matchExpressions is a list of label selector
                              requirements. The requirements are ANDed.
                            items:
                              description: |-
                                A label selector requirement is a selector that contains values, a key, and an operator that
                                relates the key and values.
                              properties:
                                key:
                                  description: key is the label key that the selector
                                    applies to.
                                  type: string
                                operator:
                                  description: |-
                                    operator represents a key's relationship to a set of values.
                                    Valid operators are In, NotIn, Exists and DoesNotExist.
                                  type: string
                                values:
                                  description: |-
                                    values is an array of string values. If the operator is In or NotIn,
                                    the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                    the values array must be empty. This array is replaced during a strategic
                                    merge patch.
                                  items:
                                    type: string
                                  type: array
                                  x-kubernetes-list-type: atomic
                              required:
                              - key
                              - operator
                              type: object
                            type: array
                            x-kubernetes-list-type: atomic
                          matchLabels:
                            additionalProperties:
                              type: string
                            description: |-
                              matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                              map is equivalent to an element of matchExpressions, whose key field is "key", the
                              operator is "In", and the values array contains only "value". The requirements are ANDed.
                            type: object
                        type: object
                        x-kubernetes-map-type: atomic
                    required:
                    - podSelector
                    type: object
                type: object
              tier:
                description: |-
                  Tier is used as the top-level grouping for network policy prioritization.

                  Policy tiers are evaluated in the following order:
                  * Admin tier
                  * NetworkPolicy tier
                  * Baseline tier

                  ClusterNetworkPolicy can use 2 of these tiers: Admin and Baseline.

                  The Admin tier takes precedence over all other policies. Policies
                  defined in this tier are used to set cluster-wide security rules
                  that cannot be overridden in the other tiers. If Admin tier has
                  made a final decision (Accept or Deny) on a connection, then no
                  further evaluation is done.

                  NetworkPolicy tier is the tier for the namespaced v1.NetworkPolicy.
                  These policies are intended for the application developer to describe
                  the security policy associated with their deployments inside their
                  namespace. v1.NetworkPolicy always makes a final decision for selected
                  pods. Further evaluation only happens for Pods not selected by a
                  v1.NetworkPolicy.

                  Baseline tier is a cluster-wide policy that can be overridden by the
                  v1.NetworkPolicy. If Baseline tier has made a final decision (Accept or
                  Deny) on a connection, then no further evaluation is done.

                  If a given connection wasn't allowed or denied by any of the tiers,
                  the default kubernetes policy is applied, which says that
                  all pods can communicate with each other.
                enum:
                - Admin
                - Baseline
                type: string
            required:
            - priority
            - subject
            - tier
            type: object
          status:
            description: Status is the status to be reported by the implementation.
            properties:
              conditions:
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
            required:
            - conditions
            type: object
        required:
        - metadata
        - spec
        type: object
    served: true
    storage: false
    subresources:
      status: {}
  - additionalPrinterColumns:
    - jsonPath: .spec.tier
      name: Tier
      type: string
    - jsonPath: .spec.priority
      name: Priority
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1beta1
    schema:
      openAPIV3Schema:
        description: ClusterNetworkPolicy is a cluster-wide network policy resource.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: Spec defines the desired behavior of ClusterNetworkPolicy.
            properties:
              egress:
                description: |-
                  Egress is the list of Egress rules to be applied to the selected pods.

                  A maximum of 25 rules is allowed in this block.

                  The relative precedence of egress rules within a single CNP object
                  (all of which share the priority) will be determined by the order
                  in which the rule is written.
                  Thus, a rule that appears at the top of the egress rules
                  would take the highest precedence.
                  CNPs with no egress rules do not affect egress traffic.
                items:
                  description: |-
                    ClusterNetworkPolicyEgressRule describes an action to take on a particular
                    set of traffic originating from pods selected by a ClusterNetworkPolicy's
                    Subject field.

                    <network-policy-api:experimental:validation>
                  properties:
                    action:
                      description: |-
                        Action specifies the effect this rule will have on matching
                        traffic. Currently, the following actions are supported:

                        - Accept: Accepts the selected traffic, including replies to that
                          traffic and related ICMP traffic. No further egress
                          ClusterNetworkPolicy or NetworkPolicy rules will be processed
                          but any ingress rules at the destination do apply.

                        - Deny: Drops the selected traffic. No further ClusterNetworkPolicy or
                          NetworkPolicy rules will be processed.

                        - Pass: Skips all further ClusterNetworkPolicy rules in the
                          current tier for the selected traffic, and passes
                          evaluation to the next tier.
                      enum:
                      - Accept
                      - Deny
                      - Pass
                      type: string
                    name:
                      description: |-
                        Name is an identifier for this rule, that may be no more than
                        100 characters in length. This field should be used by the implementation
                        to help improve observability, readability and error-reporting
                        for any applied policies.
                      maxLength: 100
                      type: string
                    protocols:
                      description: |-
                        Protocols allows for more fine-grain matching of traffic on
                        protocol-specific attributes such as the port. If
                        unspecified, protocol-specific attributes will not be used
                        to match traffic.
                      items:
                        description: |-
                          ClusterNetworkPolicyProtocol describes additional protocol-specific match rules.
                          Exactly one field must be set.
                        maxProperties: 1
                        minProperties: 1
                        properties:
                          destinationNamedPort:
                            description: |-
                              DestinationNamedPort selects a destination port on a pod based on the
                              ContainerPort name. You can't use this in a rule that targets resources
                              without named ports (e.g. Nodes or Networks).

                              <network-policy-api:experimental>
                            type: string
                          sctp:
                            description: SCTP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                          tcp:
                            description: TCP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                          udp:
                            description: UDP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                        type: object
                      maxItems: 25
                      minItems: 1
                      type: array
                    to:
                      description: |-
                        To is the list of destinations whose traffic this rule applies to. If any
                        element matches the destination of outgoing traffic then the specified
                        action is applied. This field must be defined and contain at least one
                        item.
                      items:
                        description: |-
                          ClusterNetworkPolicyEgressPeer defines a peer to allow traffic to.

                          Exactly one of the fields must be set for a given peer and this is enforced
                          by the validation rules on the CRD. If an implementation sees no fields are
                          set then it can infer that the deployed CRD is of an incompatible version
                          with an unknown field.  In that case it should fail closed.

                          For "Accept" rules, "fail closed" means: "treat the rule as matching no
                          traffic". For "Deny" and "Pass" rules, "fail closed" means: "treat the rule
                          as a 'Deny all' rule".
                        maxProperties: 1
                        minProperties: 1
                        properties:
                          domainNames:
                            description: |-
                              DomainNames provides a way to specify domain names as peers.

                              DomainNames is only supported for Accept rules. In order to control
                              access, DomainNames Accept rules should be used with a lower precedence
                              egress deny -- this allows the admin to maintain an explicit "allowlist"
                              of reachable domains.

                              DomainNames can have up to 25 domain names specified in one rule.

                              <network-policy-api:experimental>
                            items:
                              description: |-
                                DomainName describes one or more domain names to be used as a peer.

                                DomainName can be an exact match, or use the wildcard specifier '*' to match
                                one or more labels.

                                '*', the wildcard specifier, matches one or more entire labels. It does not
                                support partial matches. '*' may only be specified as a prefix.

                                Examples:
                                  - `kubernetes.io` matches only `kubernetes.io`.
                                    It does not match "www.kubernetes.io", "blog.kubernetes.io",
                                    "my-kubernetes.io", or "wikipedia.org".
                                  - `blog.kubernetes.io` matches only "blog.kubernetes.io".
                                    It does not match "www.kubernetes.io" or "kubernetes.io".
                                  - `*.kubernetes.io` matches subdomains of kubernetes.io.
                                    "www.kubernetes.io", "blog.kubernetes.io", and
                                    "latest.blog.kubernetes.io" match, however "kubernetes.io", and
                                    "wikipedia.org" do not.
                              pattern: ^(\*\.)?([a-zA-Z0-9]([-a-zA-Z0-9_]*[a-zA-Z0-9])?\.)+[a-zA-Z0-9]([-a-zA-Z0-9_]*[a-zA-Z0-9])?\.?$
                              type: string
                            maxItems: 25
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: set
                          namespaces:
                            description: |-
                              Namespaces defines a way to select all pods within a set of Namespaces.
                              Note that host-networked pods are not included in this type of peer.
                            properties:
                              matchExpressions:
                                description: matchExpressions is a list of label selector
                                  requirements. The requirements are ANDed.
                                items:
                                  description: |-
                                    A label selector requirement is a selector that contains values, a key, and an operator that
                                    relates the key and values.
                                  properties:
                                    key:
                                      description: key is the label key that the selector
                                        applies to.
                                      type: string
                                    operator:
                                      description: |-
                                        operator represents a key's relationship to a set of values.
                                        Valid operators are In, NotIn, Exists and DoesNotExist.
                                      type: string
                                    values:
                                      description: |-
                                        values is an array of string values. If the operator is In or NotIn,
                                        the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                        the values array must be empty. This array is replaced during a strategic
                                        merge patch.
                                      items:
                                        type: string
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  required:
                                  - key
                                  - operator
                                  type: object
                                type: array
                                x-kubernetes-list-type: atomic
                              matchLabels:
                                additionalProperties:
                                  type: string
                                description: |-
                                  matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                  map is equivalent to an element of matchExpressions, whose key field is "key", the
                                  operator is "In", and the values array contains only "value". The requirements are ANDed.
                                type: object
                            type: object
                            x-kubernetes-map-type: atomic
                          networks:
                            description: |-
                              Networks defines a way to select peers via CIDR blocks.
                              This is intended for representing entities that live outside the cluster,
                              which can't be selected by pods, namespaces and nodes peers, but note
                              that cluster-internal traffic will be checked against the rule as
                              well. So if you Accept or Deny traffic to `"0.0.0.0/0"`, that will allow
                              or deny all IPv4 pod-to-pod traffic as well. If you don't want that,
                              add a rule that Passes all pod traffic before the Networks rule.

                              Networks matches both regular IP traffic and ICMP traffic to/from
                              the specified CIDRs. For example, a Networks entry of "0.0.0.0/0"
                              will match both IPv4 and ICMP traffic, while "::/0" will match
                              both IPv6 and ICMPv6 traffic.

                              Each item in Networks should be provided in the CIDR format and should be
                              IPv4 or IPv6, for example "10.0.0.0/8" or "fd00::/8".

                              Networks can have up to 25 CIDRs specified.
                            items:
                              description: |-
                                CIDR is an IP address range in CIDR notation
                                (for example, "10.0.0.0/8" or "fd00::/8").
                              maxLength: 43
                              type: string
                              format: cidr
                            maxItems: 25
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: set
                          nodes:
                            description: |-
                              Nodes defines a way to select a set of nodes in
                              the cluster (based on the node's labels). It selects
                              the nodeIPs as the peer type by matching on the IPs
                              present in the node.Status.Addresses field of the node.
                              This field follows standard label selector
                              semantics; if present but empty, it selects all Nodes.

                              <network-policy-api:experimental>
                            properties:
                              matchExpressions:
                                description: matchExpressions is a list of label selector
                                  requirements. The requirements are ANDed.
                                items:
                                  description: |-
                                    A label selector requirement is a selector that contains values, a key, and an operator that
                                    relates the key and values.
                                  properties:
                                    key:
                                      description: key is the label key that the selector
                                        applies to.
                                      type: string
                                    operator:
                                      description: |-
                                        operator represents a key's relationship to a set of values.
                                        Valid operators are In, NotIn, Exists and DoesNotExist.
                                      type: string
                                    values:
                                      description: |-
                                        values is an array of string values. If the operator is In or NotIn,
                                        the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                        the values array must be empty. This array is replaced during a strategic
                                        merge patch.
                                      items:
                                        type: string
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  required:
                                  - key
                                  - operator
                                  type: object
                                type: array
                                x-kubernetes-list-type: atomic
                              matchLabels:
                                additionalProperties:
                                  type: string
                                description: |-
                                  matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                  map is equivalent to an element of matchExpressions, whose key field is "key", the
                                  operator is "In", and the values array contains only "value". The requirements are ANDed.
                                type: object
                            type: object
                            x-kubernetes-map-type: atomic
                          pods:
                            description: |-
                              Pods defines a way to select a set of pods in
                              a set of namespaces. Note that host-networked pods
                              are not included in this type of peer.
                            properties:
                              namespaceSelector:
                                description: |-
                                  NamespaceSelector follows standard label selector
                                  semantics; if empty, it selects all Namespaces.
                                properties:
                                  matchExpressions:
                                    description: matchExpressions is a list of label
                                      selector requirements. The requirements are
                                      ANDed.
                                    items:
                                      description: |-
                                        A label selector requirement is a selector that contains values, a key, and an operator that
                                        relates the key and values.
                                      properties:
                                        key:
                                          description: key is the label key that the
                                            selector applies to.
                                          type: string
                                        operator:
                                          description: |-
                                            operator represents a key's relationship to a set of values.
                                            Valid operators are In, NotIn, Exists and DoesNotExist.
                                          type: string
                                        values:
                                          description: |-
                                            values is an array of string values. If the operator is In or NotIn,
                                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                            the values array must be empty. This array is replaced during a strategic
                                            merge patch.
                                          items:
                                            type: string
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  matchLabels:
                                    additionalProperties:
                                      type: string
                                    description: |-
                                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                                    type: object
                                type: object
                                x-kubernetes-map-type: atomic
                              podSelector:
                                description: |-
                                  PodSelector is used to explicitly select pods within a namespace;
                                  if empty, it selects all Pods.
                                properties:
                                  matchExpressions:
                                    description: matchExpressions is a list of label
                                      selector requirements. The requirements are
                                      ANDed.
                                    items:
                                      description: |-
                                        A label selector requirement is a selector that contains values, a key, and an operator that
                                        relates the key and values.
                                      properties:
                                        key:
                                          description: key is the label key that the
                                            selector applies to.
                                          type: string
                                        operator:
                                          description: |-
                                            operator represents a key's relationship to a set of values.
                                            Valid operators are In, NotIn, Exists and DoesNotExist.
                                          type: string
                                        values:
                                          description: |-
                                            values is an array of string values. If the operator is In or NotIn,
                                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                            the values array must be empty. This array is replaced during a strategic
                                            merge patch.
                                          items:
                                            type: string
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  matchLabels:
                                    additionalProperties:
                                      type: string
                                    description: |-
                                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                                    type: object
                                type: object
                                x-kubernetes-map-type: atomic
                            required:
                            - podSelector
                            type: object
                        type: object
                      maxItems: 25
                      minItems: 1
                      type: array
                  required:
                  - action
                  - to
                  type: object
                  x-kubernetes-validations:
                  - message: networks/nodes/domainNames peer cannot be set with namedPorts
                      since there are no namedPorts for networks/nodes/domainNames
                    rule: '!(self.to.exists(peer, has(peer.networks) || has(peer.nodes)
                      || has(peer.domainNames)) && has(self.protocols) && self.protocols.exists(protocol,
                      has(protocol.destinationNamedPort)))'
                maxItems: 25
                type: array
              ingress:
                description: |-
                  Ingress is the list of Ingress rules to be applied to the selected pods.

                  A maximum of 25 rules is allowed in this block.

                  The relative precedence of ingress rules within a single CNP object
                  (all of which share the priority) will be determined by the order
                  in which the rule is written.
                  Thus, a rule that appears at the top of the ingress rules
                  would take the highest precedence.
                  CNPs with no ingress rules do not affect ingress traffic.
                items:
                  description: |-
                    ClusterNetworkPolicyIngressRule describes an action to take on a particular
                    set of traffic destined for pods selected by a ClusterNetworkPolicy's
                    Subject field.
                  properties:
                    action:
                      description: |-
                        Action specifies the effect this rule will have on matching
                        traffic. Currently, the following actions are supported:

                        - Accept: Accepts the selected traffic, including replies to that
                          traffic and related ICMP traffic. No further ingress
                          ClusterNetworkPolicy or NetworkPolicy rules will be processed.

                          Note: while Accept ensures traffic is accepted by
                          Kubernetes network policy, it is still possible that the
                          packet is blocked in other ways: custom nftable rules,
                          high-layers e.g. service mesh.

                        - Deny: Drops the selected traffic. No further
                          ClusterNetworkPolicy or NetworkPolicy rules will be
                          processed.

                        - Pass: Skips all further ClusterNetworkPolicy rules in the
                          current tier for the selected traffic, and passes
                          evaluation to the next tier.
                      enum:
                      - Accept
                      - Deny
                      - Pass
                      type: string
                    from:
                      description: |-
                        From is the list of sources whose traffic this rule applies to.
                        If any element matches the source of incoming
                        traffic then the specified action is applied.
                        This field must be defined and contain at least one item.
                      items:
                        description: |-
                          ClusterNetworkPolicyIngressPeer defines a peer to allow traffic from.

                          Exactly one of the fields must be set for a given peer and this is enforced
                          by the validation rules on the CRD. If an implementation sees no fields are
                          set then it can infer that the deployed CRD is of an incompatible version
                          with an unknown field.  In that case it should fail closed.

                          For "Accept" rules, "fail closed" means: "treat the rule as matching no
                          traffic". For "Deny" and "Pass" rules, "fail closed" means: "treat the rule
                          as a 'Deny all' rule".
                        maxProperties: 1
                        minProperties: 1
                        properties:
                          namespaces:
                            description: |-
                              Namespaces defines a way to select all pods within a set of Namespaces.
                              Note that host-networked pods are not included in this type of peer.
                            properties:
                              matchExpressions:
                                description: matchExpressions is a list of label selector
                                  requirements. The requirements are ANDed.
                                items:
                                  description: |-
                                    A label selector requirement is a selector that contains values, a key, and an operator that
                                    relates the key and values.
                                  properties:
                                    key:
                                      description: key is the label key that the selector
                                        applies to.
                                      type: string
                                    operator:
                                      description: |-
                                        operator represents a key's relationship to a set of values.
                                        Valid operators are In, NotIn, Exists and DoesNotExist.
                                      type: string
                                    values:
                                      description: |-
                                        values is an array of string values. If the operator is In or NotIn,
                                        the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                        the values array must be empty. This array is replaced during a strategic
                                        merge patch.
                                      items:
                                        type: string
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  required:
                                  - key
                                  - operator
                                  type: object
                                type: array
                                x-kubernetes-list-type: atomic
                              matchLabels:
                                additionalProperties:
                                  type: string
                                description: |-
                                  matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                  map is equivalent to an element of matchExpressions, whose key field is "key", the
                                  operator is "In", and the values array contains only "value". The requirements are ANDed.
                                type: object
                            type: object
                            x-kubernetes-map-type: atomic
                          pods:
                            description: |-
                              Pods defines a way to select a set of pods in
                              a set of namespaces. Note that host-networked pods
                              are not included in this type of peer.
                            properties:
                              namespaceSelector:
                                description: |-
                                  NamespaceSelector follows standard label selector
                                  semantics; if empty, it selects all Namespaces.
                                properties:
                                  matchExpressions:
                                    description: matchExpressions is a list of label
                                      selector requirements. The requirements are
                                      ANDed.
                                    items:
                                      description: |-
                                        A label selector requirement is a selector that contains values, a key, and an operator that
                                        relates the key and values.
                                      properties:
                                        key:
                                          description: key is the label key that the
                                            selector applies to.
                                          type: string
                                        operator:
                                          description: |-
                                            operator represents a key's relationship to a set of values.
                                            Valid operators are In, NotIn, Exists and DoesNotExist.
                                          type: string
                                        values:
                                          description: |-
                                            values is an array of string values. If the operator is In or NotIn,
                                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                            the values array must be empty. This array is replaced during a strategic
                                            merge patch.
                                          items:
                                            type: string
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  matchLabels:
                                    additionalProperties:
                                      type: string
                                    description: |-
                                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                                    type: object
                                type: object
                                x-kubernetes-map-type: atomic
                              podSelector:
                                description: |-
                                  PodSelector is used to explicitly select pods within a namespace;
                                  if empty, it selects all Pods.
                                properties:
                                  matchExpressions:
                                    description: matchExpressions is a list of label
                                      selector requirements. The requirements are
                                      ANDed.
                                    items:
                                      description: |-
                                        A label selector requirement is a selector that contains values, a key, and an operator that
                                        relates the key and values.
                                      properties:
                                        key:
                                          description: key is the label key that the
                                            selector applies to.
                                          type: string
                                        operator:
                                          description: |-
                                            operator represents a key's relationship to a set of values.
                                            Valid operators are In, NotIn, Exists and DoesNotExist.
                                          type: string
                                        values:
                                          description: |-
                                            values is an array of string values. If the operator is In or NotIn,
                                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                            the values array must be empty. This array is replaced during a strategic
                                            merge patch.
                                          items:
                                            type: string
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  matchLabels:
                                    additionalProperties:
                                      type: string
                                    description: |-
                                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                                    type: object
                                type: object
                                x-kubernetes-map-type: atomic
                            required:
                            - podSelector
                            type: object
                        type: object
                      maxItems: 25
                      minItems: 1
                      type: array
                    name:
                      description: |-
                        Name is an identifier for this rule, that may be no more than
                        100 characters in length. This field should be used by the implementation
                        to help improve observability, readability and error-reporting
                        for any applied policies.
                      maxLength: 100
                      type: string
                    protocols:
                      description: |-
                        Protocols allows for more fine-grain matching of traffic on
                        protocol-specific attributes such as the port. If
                        unspecified, protocol-specific attributes will not be used
                        to match traffic.
                      items:
                        description: |-
                          ClusterNetworkPolicyProtocol describes additional protocol-specific match rules.
                          Exactly one field must be set.
                        maxProperties: 1
                        minProperties: 1
                        properties:
                          destinationNamedPort:
                            description: |-
                              DestinationNamedPort selects a destination port on a pod based on the
                              ContainerPort name. You can't use this in a rule that targets resources
                              without named ports (e.g. Nodes or Networks).

                              <network-policy-api:experimental>
                            type: string
                          sctp:
                            description: SCTP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                          tcp:
                            description: TCP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                          udp:
                            description: UDP specific protocol matches.
                            minProperties: 1
                            properties:
                              destinationPort:
                                description: DestinationPort for the match.
                                maxProperties: 1
                                minProperties: 1
                                properties:
                                  number:
                                    description: Number defines a network port value.
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  range:
                                    description: Range defines a contiguous range
                                      of ports.
                                    properties:
                                      end:
                                        description: |-
                                          end specifies the last port in the range. It must be
                                          greater than start.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                      start:
                                        description: |-
                                          start defines a network port that is the start of a port
                                          range, the Start value must be less than End.
                                        format: int32
                                        maximum: 65535
                                        minimum: 1
                                        type: integer
                                    required:
                                    - end
                                    - start
                                    type: object
                                    x-kubernetes-validations:
                                    - message: Start port must be less than End port
                                      rule: self.start < self.end
                                type: object
                            type: object
                        type: object
                      maxItems: 25
                      minItems: 1
                      type: array
                  required:
                  - action
                  - from
                  type: object
                maxItems: 25
                type: array
              priority:
                description: |-
                  Priority is a value from 0 to 1000 indicating the precedence of
                  the policy within its tier. Policies with lower priority values have
                  higher precedence, and are checked before policies with higher priority
                  values in the same tier. All Admin tier rules have higher precedence than
                  NetworkPolicy or Baseline tier rules.
                  If two (or more) policies in the same tier with the same priority
                  could match a connection, then the implementation can apply any of the
                  matching policies to the connection, and there is no way for the user to
                  reliably determine which one it will choose. Administrators must be
                  careful about assigning the priorities for policies with rules that will
                  match many connections, and ensure that policies have unique priority
                  values in cases where ambiguity would be unacceptable.
                format: int32
                maximum: 1000
                minimum: 0
                type: integer
              subject:
                description: Subject defines the pods to which this ClusterNetworkPolicy
                  applies.
                maxProperties: 1
                minProperties: 1
                properties:
                  namespaces:
                    description: Namespaces is used to select pods via namespace selectors.
                    properties:
                      matchExpressions:
                        description: matchExpressions is a list of label selector
                          requirements. The requirements are ANDed.
                        items:
                          description: |-
                            A label selector requirement is a selector that contains values, a key, and an operator that
                            relates the key and values.
                          properties:
                            key:
                              description: key is the label key that the selector
                                applies to.
                              type: string
                            operator:
                              description: |-
                                operator represents a key's relationship to a set of values.
                                Valid operators are In, NotIn, Exists and DoesNotExist.
                              type: string
                            values:
                              description: |-
                                values is an array of string values. If the operator is In or NotIn,
                                the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                the values array must be empty. This array is replaced during a strategic
                                merge patch.
                              items:
                                type: string
                              type: array
                              x-kubernetes-list-type: atomic
                          required:
                          - key
                          - operator
                          type: object
                        type: array
                        x-kubernetes-list-type: atomic
                      matchLabels:
                        additionalProperties:
                          type: string
                        description: |-
                          matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                          map is equivalent to an element of matchExpressions, whose key field is "key", the
                          operator is "In", and the values array contains only "value". The requirements are ANDed.
                        type: object
                    type: object
                    x-kubernetes-map-type: atomic
                  pods:
                    description: Pods is used to select pods via namespace AND pod
                      selectors.
                    properties:
                      namespaceSelector:
                        description: |-
                          NamespaceSelector follows standard label selector
                          semantics; if empty, it selects all Namespaces.
                        properties:
                          matchExpressions:
                            description: matchExpressions is a list of label selector
                              requirements. The requirements are ANDed.
                            items:
                              description: |-
                                A label selector requirement is a selector that contains values, a key, and an operator that
                                relates the key and values.
                              properties:
                                key:
                                  description: key is the label key that the selector
                                    applies to.
                                  type: string
                                operator:
                                  description: |-
                                    operator represents a key's relationship to a set of values.
                                    Valid operators are In, NotIn, Exists and DoesNotExist.
                                  type: string
                                values:
                                  description: |-
                                    values is an array of string values. If the operator is In or NotIn,
                                    the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                    the values array must be empty. This array is replaced during a strategic
                                    merge patch.
                                  items:
                                    type: string
                                  type: array
                                  x-kubernetes-list-type: atomic
                              required:
                              - key
                              - operator
                              type: object
                            type: array
                            x-kubernetes-list-type: atomic
                          matchLabels:
                            additionalProperties:
                              type: string
                            description: |-
                              matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                              map is equivalent to an element of matchExpressions, whose key field is "key", the
                              operator is "In", and the values array contains only "value". The requirements are ANDed.
                            type: object
                        type: object
                        x-kubernetes-map-type: atomic
                      podSelector:
                        description: |-
                          PodSelector is used to explicitly select pods within a namespace;
                          if empty, it selects all Pods.
                        properties:
                          matchExpressions:
                            description: matchExpressions is a list of label selector
                              requirements. The requirements are ANDed.
                            items:
                              description: |-
                                A label selector requirement is a selector that contains values, a key, and an operator that
                                relates the key and values.
                              properties:
                                key:
                                  description: key is the label key that the selector
                                    applies to.
                                  type: string
                                operator:
                                  description: |-
                                    operator represents a key's relationship to a set of values.
                                    Valid operators are In, NotIn, Exists and DoesNotExist.
                                  type: string
                                values:
                                  description: |-
                                    values is an array of string values. If the operator is In or NotIn,
                                    the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                    the values array must be empty. This array is replaced during a strategic
                                    merge patch.
                                  items:
                                    type: string
                                  type: array
                                  x-kubernetes-list-type: atomic
                              required:
                              - key
                              - operator
                              type: object
                            type: array
                            x-kubernetes-list-type: atomic
                          matchLabels:
                            additionalProperties:
                              type: string
                            description: |-
                              matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                              map is equivalent to an element of matchExpressions, whose key field is "key", the
                              operator is "In", and the values array contains only "value". The requirements are ANDed.
                            type: object
                        type: object
                        x-kubernetes-map-type: atomic
                    required:
                    - podSelector
                    type: object
                type: object
              tier:
                description: |-
                  Tier is used as the top-level grouping for network policy prioritization.

                  Policy tiers are evaluated in the following order:
                  * Admin tier
                  * NetworkPolicy tier
                  * Baseline tier

                  ClusterNetworkPolicy can use 2 of these tiers: Admin and Baseline.

                  The Admin tier takes precedence over all other policies. Policies
                  defined in this tier are used to set cluster-wide security rules
                  that cannot be overridden in the other tiers. If Admin tier has
                  made a final decision (Accept or Deny) on a connection, then no
                  further evaluation is done.

                  NetworkPolicy tier is the tier for the namespaced v1.NetworkPolicy.
                  These policies are intended for the application developer to describe
                  the security policy associated with their deployments inside their
                  namespace. v1.NetworkPolicy always makes a final decision for selected
                  pods. Further evaluation only happens for Pods not selected by a
                  v1.NetworkPolicy.

                  Baseline tier is a cluster-wide policy that can be overridden by the
                  v1.NetworkPolicy. If Baseline tier has made a final decision (Accept or
                  Deny) on a connection, then no further evaluation is done.

                  If a given connection wasn't allowed or denied by any of the tiers,
                  the default kubernetes policy is applied, which says that
                  all pods can communicate with each other.
                enum:
                - Admin
                - Baseline
                type: string
            required:
            - priority
            - subject
            - tier
            type: object
          status:
            description: Status is the status to be reported by the implementation.
            properties:
              conditions:
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
            required:
            - conditions
            type: object
        required:
        - metadata
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}
status:
  acceptedNames:
    kind: ""
    plural: ""
  conditions: null
  storedVersions: null
---
# Protects the CRD from tools that do not inspect the cluster first, such as kubectl and Argo CD. It follows the CRD so that
# it still exists when `kubectl delete -f` reaches the CRD.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-crd
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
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
  matchConditions:
    - name: is-cluster-network-policy
      expression: oldObject.metadata.name == 'clusternetworkpolicies.policy.networking.k8s.io'
  variables:
    # Major, minor and patch version; empty if the CRD has no version annotation.
    - name: after
      expression: >-
        object.metadata.?annotations[?'policy.networking.k8s.io/bundle-version'].orValue('').findAll('[0-9]{1,9}', 3).map(n, int(n))
    - name: before
      expression: >-
        oldObject.metadata.?annotations[?'policy.networking.k8s.io/bundle-version'].orValue('').findAll('[0-9]{1,9}', 3).map(n, int(n))
  validations:
    - expression: request.operation != 'DELETE'
      message: >-
        the CRD was kept, because deleting it deletes every ClusterNetworkPolicy and allows the traffic that they deny.
        To delete the policies, repeat the request after Kith is uninstalled and its pods are gone
      reason: Forbidden
    - expression: >-
        request.operation != 'UPDATE' || size(variables.before) < 3 || size(variables.after) < 3
        || !([0, 1, 2].exists(i, variables.after[i] < variables.before[i]
        && [0, 1].all(j, j >= i || variables.after[j] == variables.before[j])))
      message: >-
        the cluster has a newer ClusterNetworkPolicy CRD, and a downgrade can drop fields from policies. Set the Helm value
        clusterNetworkPolicies.install=false, or remove the CRD from the manifest. To downgrade anyway, delete the
        ValidatingAdmissionPolicyBinding kith-crd
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-crd
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
spec:
  policyName: kith-crd
  validationActions: [Deny]
---
# The traffic history of each namespace, which agents write if flows.history is set. The CRD outlives the release, because
# deleting it deletes the histories.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: traffichistories.kith.network
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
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
---
# The CRD outlives the release, because deleting it deletes every EgressGateway.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: egressgateways.kith.network
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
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
                !has(self.explicit) || !self.explicit || has(self.matchAll) && 'namespaces' in self.matchAll
                || has(self.spec.subject.namespaces) && (has(self.spec.subject.namespaces.matchLabels) && size(self.spec.subject.namespaces.matchLabels) > 0 || has(self.spec.subject.namespaces.matchExpressions) && size(self.spec.subject.namespaces.matchExpressions) > 0)
                || has(self.spec.subject.pods) && (has(self.spec.subject.pods.namespaceSelector.matchLabels) && size(self.spec.subject.pods.namespaceSelector.matchLabels) > 0 || has(self.spec.subject.pods.namespaceSelector.matchExpressions) && size(self.spec.subject.pods.namespaceSelector.matchExpressions) > 0)
              fieldPath: .spec.subject
              message: "the namespace selector is empty, and explicit is set: select some namespaces, or add namespaces to matchAll"
            - rule: >-
                !has(self.explicit) || !self.explicit || has(self.matchAll) && 'pods' in self.matchAll
                || !has(self.spec.subject.pods) || (has(self.spec.subject.pods.podSelector.matchLabels) && size(self.spec.subject.pods.podSelector.matchLabels) > 0 || has(self.spec.subject.pods.podSelector.matchExpressions) && size(self.spec.subject.pods.podSelector.matchExpressions) > 0)
              fieldPath: .spec.subject
              message: "the pod selector is empty, and explicit is set: select some pods, or add pods to matchAll"
          properties:
            explicit:
              description: Refuse a selector or a rule that matches everything because it is empty or omitted, except as listed in matchAll.
              type: boolean
            matchAll:
              description: What the object is meant to match in full. It is needed with explicit, and by an update that removes the ports of a rule.
              type: array
              maxItems: 2
              items: {type: string, maxLength: 16, enum: [namespaces, pods]}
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
                      type: object
                      x-kubernetes-map-type: atomic
                      properties:
                        matchLabels:
                          type: object
                          nullable: true
                          maxProperties: 64
                          additionalProperties: {type: string, nullable: true, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                          x-kubernetes-validations:
                            - rule: self.all(key, key.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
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
                              key: {type: string, maxLength: 317, pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'}
                              operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                              values:
                                type: array
                                maxItems: 256
                                items: {type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                            x-kubernetes-validations:
                              - rule: (self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)
                                message: In and NotIn need values, and Exists and DoesNotExist take none
                    pods:
                      type: object
                      required: [namespaceSelector, podSelector]
                      properties:
                        namespaceSelector:
                          description: Selects namespaces by their labels. An empty selector matches all.
                          type: object
                          x-kubernetes-map-type: atomic
                          properties:
                            matchLabels:
                              type: object
                              nullable: true
                              maxProperties: 64
                              additionalProperties: {type: string, nullable: true, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                              x-kubernetes-validations:
                                - rule: self.all(key, key.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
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
                                  key: {type: string, maxLength: 317, pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'}
                                  operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                                  values:
                                    type: array
                                    maxItems: 256
                                    items: {type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                                x-kubernetes-validations:
                                  - rule: (self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)
                                    message: In and NotIn need values, and Exists and DoesNotExist take none
                        podSelector:
                          description: Selects pods in those namespaces by their labels. An empty selector matches all.
                          type: object
                          x-kubernetes-map-type: atomic
                          properties:
                            matchLabels:
                              type: object
                              nullable: true
                              maxProperties: 64
                              additionalProperties: {type: string, nullable: true, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                              x-kubernetes-validations:
                                - rule: self.all(key, key.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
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
                                  key: {type: string, maxLength: 317, pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'}
                                  operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                                  values:
                                    type: array
                                    maxItems: 256
                                    items: {type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                                x-kubernetes-validations:
                                  - rule: (self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)
                                    message: In and NotIn need values, and Exists and DoesNotExist take none
                destinations:
                  description: CIDRs outside the cluster. Pod, node, Service and API server addresses never match.
                  type: array
                  minItems: 1
                  maxItems: 1024
                  items: {type: string, format: cidr, maxLength: 43, pattern: '^([0-9a-fA-F]{0,4}:)*([0-9a-fA-F]{0,4}|(0|[1-9][0-9]*)([.](0|[1-9][0-9]*)){3})/(0|[1-9][0-9]*)$'}
                except:
                  description: CIDRs within the destinations to which this object does not apply.
                  type: array
                  maxItems: 1024
                  items: {type: string, format: cidr, maxLength: 43, pattern: '^([0-9a-fA-F]{0,4}:)*([0-9a-fA-F]{0,4}|(0|[1-9][0-9]*)([.](0|[1-9][0-9]*)){3})/(0|[1-9][0-9]*)$'}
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
                      - rule: self.matches('^((25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])([.](25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])){3}|[0-9a-fA-F]{0,4}(:[0-9a-fA-F]{0,4}){2,7})$')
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
                      - rule: self.matches(r'^((25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])([.](25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])){3}|\[[0-9a-fA-F]{0,4}(:[0-9a-fA-F]{0,4}){2,7}\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])$')
                        message: must be an IP with a port, such as 192.0.2.10:443 or [2001:db8::10]:443
            status:
              type: object
              properties:
                gateways:
                  description: The gateways in use, separated by commas.
                  type: string
                  maxLength: 2048
                conditions:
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
---
# The CRD outlives the release, because deleting it deletes every NodeFirewall.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: nodefirewalls.kith.network
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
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
                !has(self.explicit) || !self.explicit || has(self.matchAll) && 'nodes' in self.matchAll
                || (has(self.spec.nodeSelector.matchLabels) && size(self.spec.nodeSelector.matchLabels) > 0 || has(self.spec.nodeSelector.matchExpressions) && size(self.spec.nodeSelector.matchExpressions) > 0)
              fieldPath: .spec.nodeSelector
              message: "is empty, and explicit is set: select some nodes, or add nodes to matchAll"
            - rule: "!has(self.explicit) || !self.explicit || !has(self.spec.ingress) || self.spec.ingress.all(r, has(r.from))"
              fieldPath: .spec.ingress
              message: 'a rule omits from, and explicit is set: list the clients, or write [0.0.0.0/0, "::/0"]'
            - rule: >-
                !has(self.explicit) || !self.explicit || has(self.matchAll) && 'ports' in self.matchAll
                || !has(self.spec.ingress) || self.spec.ingress.all(r, has(r.ports))
              fieldPath: .spec.ingress
              message: "a rule omits ports, and explicit is set: list the ports, or add ports to matchAll"
          properties:
            explicit:
              description: Refuse a selector or a rule that matches everything because it is empty or omitted, except as listed in matchAll.
              type: boolean
            matchAll:
              description: What the object is meant to match in full. It is needed with explicit, and by an update that removes the ports of a rule.
              type: array
              maxItems: 2
              items: {type: string, maxLength: 16, enum: [nodes, ports]}
            spec:
              type: object
              required: [nodeSelector]
              properties:
                nodeSelector:
                  description: Selects Nodes by their labels. An empty selector matches all.
                  type: object
                  x-kubernetes-map-type: atomic
                  properties:
                    matchLabels:
                      type: object
                      nullable: true
                      maxProperties: 64
                      additionalProperties: {type: string, nullable: true, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                      x-kubernetes-validations:
                        - rule: self.all(key, key.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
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
                          key: {type: string, maxLength: 317, pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'}
                          operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                          values:
                            type: array
                            maxItems: 256
                            items: {type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                        x-kubernetes-validations:
                          - rule: (self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)
                            message: In and NotIn need values, and Exists and DoesNotExist take none
                ingress:
                  description: Each rule allows the connections that match all of its fields.
                  type: array
                  maxItems: 64
                  items:
                    type: object
                    minProperties: 1
                    properties:
                      from:
                        description: CIDRs of the clients. Omit it to allow all clients.
                        type: array
                        nullable: true
                        minItems: 1
                        maxItems: 20000
                        items: {type: string, format: cidr, maxLength: 43, pattern: '^([0-9a-fA-F]{0,4}:)*([0-9a-fA-F]{0,4}|(0|[1-9][0-9]*)([.](0|[1-9][0-9]*)){3})/(0|[1-9][0-9]*)$'}
                      to:
                        description: CIDRs of the addresses that clients connect to, before DNAT. Omit it for all addresses.
                        type: array
                        nullable: true
                        minItems: 1
                        maxItems: 64
                        items: {type: string, format: cidr, maxLength: 43, pattern: '^([0-9a-fA-F]{0,4}:)*([0-9a-fA-F]{0,4}|(0|[1-9][0-9]*)([.](0|[1-9][0-9]*)){3})/(0|[1-9][0-9]*)$'}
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
                      items: {type: string, format: cidr, maxLength: 43, pattern: '^([0-9a-fA-F]{0,4}:)*([0-9a-fA-F]{0,4}|(0|[1-9][0-9]*)([.](0|[1-9][0-9]*)){3})/(0|[1-9][0-9]*)$'}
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
---
# Deleting a CRD deletes its objects. An empty CRD is guarded too, because an object can be created during the deletion.
# This policy follows the CRDs so that it still exists when `kubectl delete -f` reaches them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-keep-crds
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-keep-crds
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-keep-crds
  validationActions: [Deny]
---
# An unset template value becomes null. Dropping the null would make a selector or a rule match more. The CRDs mark these
# fields as nullable, so that the API server keeps the null for this policy. A merge patch, which Helm sends, removes
# the null earlier, so a rule that loses its clients or ports is refused too.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-null-values
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
    # The manifest as the user wrote it, if kubectl apply has changed it.
    - name: applied
      expression: >-
        oldObject != null && oldObject.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
        == object.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
        ? '' : object.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
    # An unchanged spec is not checked, so that an object from an earlier release can still be annotated and deleted.
    - name: spec
      expression: "oldObject != null && dyn(oldObject).spec == dyn(object).spec ? dyn({}) : dyn(object).spec"
    - name: selectors
      expression: >-
        [variables.spec.?nodeSelector.orValue(dyn({})),
        variables.spec.?subject.?namespaces.or(variables.spec.?subject.?pods.?namespaceSelector).orValue(dyn({})),
        variables.spec.?subject.?pods.?podSelector.orValue(dyn({}))]
    # A trial may replace the version that an earlier trial has left, because both expire.
    - name: oldSpec
      expression: >-
        oldObject == null || [oldObject, object].all(o, o.metadata.?annotations[?'kith.network/trial'].orValue('') == 'lapses')
        ? dyn({}) : dyn(oldObject).spec
    - name: oldRules
      expression: variables.oldSpec.?ingress.orValue([])
    - name: newRules
      expression: variables.spec.?ingress.orValue([])
    - name: added
      expression: variables.newRules.filter(r, !(r in variables.oldRules))
    - name: removed
      expression: variables.oldRules.filter(r, !(r in variables.newRules))
  validations:
    - expression: >-
        !variables.applied.matches('"matchLabels":[{][^}]*":null')
      messageExpression: >-
        'the label ' + variables.applied.find('"matchLabels":[{][^}]*":null').find('"[^"]*":null').replace(':null', '') +
        ' in matchLabels has no value: set one, or write "" for an empty value'
    - expression: >-
        !variables.applied.matches('"match(Labels|Expressions)":null') && variables.selectors.all(s, s.all(k, s[k] != null))
      message: "a selector's matchLabels or matchExpressions has no value: set one, or remove the field"
    - expression: >-
        !variables.applied.matches('"(from|to|ports)":null')
        && (variables.spec.?ingress.orValue([]) + [variables.spec.?management.orValue(dyn({}))]).all(r, r.all(k, r[k] != null))
      message: "a field from, to or ports has no value: list the addresses or ports, or remove the rule"
    - expression: >-
        !variables.added.exists(a, !has(a.from) && variables.removed.exists(r, has(r.from) && a.?ports == r.?ports))
        && !(variables.removed.exists(r, has(r.from))
        && size(variables.added.filter(r, !has(r.from))) > size(variables.removed.filter(r, !has(r.from))))
      message: 'an ingress rule lost its field from, and would allow all clients: list the clients, or write [0.0.0.0/0, "::/0"]'
    - expression: >-
        'ports' in dyn(object).?matchAll.orValue([]) ||
        !variables.added.exists(a, !has(a.ports) && variables.removed.exists(r, has(r.ports) && a.?from == r.?from))
        && !(variables.removed.exists(r, has(r.ports))
        && size(variables.added.filter(r, !has(r.ports))) > size(variables.removed.filter(r, !has(r.ports))))
      message: "an ingress rule lost its field ports, and would allow all ports: list the ports, or add ports to matchAll"
    - expression: >-
        dyn(object).spec.?management.?from.hasValue() || !variables.oldSpec.?management.?from.hasValue()
        || ['0.0.0.0/0', '::/0'].all(cidr, cidr in variables.oldSpec.management.from)
      message: 'management.from was removed, which would open the management ports: list the clients, or first apply [0.0.0.0/0, "::/0"]'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-null-values
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-null-values
  validationActions: [Deny]
---
# A merge patch, which Helm sends, removes a null before admission sees it. Only a comparison with the old object shows the
# effect. The agents apply the same comparison for their Event.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-widening
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
    - name: new
      expression: dyn(object).spec
    - name: newRules
      expression: variables.new.?ingress.orValue([])
    # For each selector, the label key of each requirement.
    - name: newKeys
      expression: >-
        [variables.new.?nodeSelector.orValue(dyn({})),
        variables.new.?subject.?namespaces.or(variables.new.?subject.?pods.?namespaceSelector).orValue(dyn({})),
        variables.new.?subject.?pods.?podSelector.orValue(dyn({}))]
        .map(s, (has(s.matchLabels) && s.matchLabels != null ? s.matchLabels.map(k, k) : [])
        + (has(s.matchExpressions) && s.matchExpressions != null ? s.matchExpressions.map(e, e.key) : []))
    - name: old
      expression: dyn(oldObject).spec
    - name: oldRules
      expression: variables.old.?ingress.orValue([])
    # For each selector, the label key of each requirement.
    - name: oldKeys
      expression: >-
        [variables.old.?nodeSelector.orValue(dyn({})),
        variables.old.?subject.?namespaces.or(variables.old.?subject.?pods.?namespaceSelector).orValue(dyn({})),
        variables.old.?subject.?pods.?podSelector.orValue(dyn({}))]
        .map(s, (has(s.matchLabels) && s.matchLabels != null ? s.matchLabels.map(k, k) : [])
        + (has(s.matchExpressions) && s.matchExpressions != null ? s.matchExpressions.map(e, e.key) : []))
    - name: added
      expression: variables.newRules.filter(r, !(r in variables.oldRules))
    - name: removed
      expression: variables.oldRules.filter(r, !(r in variables.newRules))
  validations:
    - expression: >-
        size(variables.newKeys[0]) >= size(variables.oldKeys[0]) || variables.newKeys[0].exists(k, !(k in variables.oldKeys[0]))
      messageExpression: >-
        request.kind.kind + ' ' + request.name + ': the node selector lost a requirement, and now selects ' +
        (size(variables.newKeys[0]) == 0 ? 'all' : 'more') + ' nodes'
    - expression: >-
        size(variables.newKeys[1]) >= size(variables.oldKeys[1]) || variables.newKeys[1].exists(k, !(k in variables.oldKeys[1]))
      messageExpression: >-
        request.kind.kind + ' ' + request.name + ': the namespace selector lost a requirement, and now selects ' +
        (size(variables.newKeys[1]) == 0 ? 'all' : 'more') + ' namespaces'
    - expression: >-
        size(variables.newKeys[2]) >= size(variables.oldKeys[2]) || variables.newKeys[2].exists(k, !(k in variables.oldKeys[2]))
      messageExpression: >-
        request.kind.kind + ' ' + request.name + ': the pod selector lost a requirement, and now selects ' +
        (size(variables.newKeys[2]) == 0 ? 'all' : 'more') + ' pods'
    - expression: >-
        !variables.added.exists(a, !has(a.ports) && variables.removed.exists(r, has(r.ports) && a.?from == r.?from))
        && !(variables.removed.exists(r, has(r.ports))
        && size(variables.added.filter(r, !has(r.ports))) > size(variables.removed.filter(r, !has(r.ports))))
      messageExpression: >-
        'NodeFirewall ' + request.name + ': an ingress rule lost its field ports, and now allows all ports'
    - expression: >-
        !variables.added.exists(a, !has(a.to) && variables.removed.exists(r, has(r.to) && a.?ports == r.?ports))
        && !(variables.removed.exists(r, has(r.to))
        && size(variables.added.filter(r, !has(r.to))) > size(variables.removed.filter(r, !has(r.to))))
      messageExpression: >-
        'NodeFirewall ' + request.name + ': an ingress rule lost its field to, and now allows all destinations'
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
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-widening
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-widening
  validationActions: [Warn]
---
# Kubernetes defines which of its policies are valid, so a field without a value only causes a warning there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-policy-labels
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
    # The manifest as the user wrote it, if kubectl apply has changed it.
    - name: applied
      expression: >-
        oldObject != null && oldObject.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
        == object.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
        ? '' : object.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
    - name: new
      expression: dyn(object).spec
    - name: newRules
      expression: variables.new.?ingress.orValue([]) + variables.new.?egress.orValue([])
    # The peers of each rule, and then the subject, which has the fields of a peer.
    - name: newPeers
      expression: >-
        variables.newRules.map(r, dyn(r.?from.or(r.?to).orValue([]))) + [dyn([variables.new.?subject.orValue(variables.new)])]
    # The number of lists and selectors that match everything.
    - name: newEmpty
      expression: >-
        size(variables.newRules.filter(r, !has(r.ports) && !has(r.protocols)))
        + variables.newPeers.map(peers, size(peers) == 0 ? 1 : peers.map(p,
        size([p.?podSelector, p.?namespaceSelector, p.?namespaces, p.?nodes, p.?pods.?podSelector, p.?pods.?namespaceSelector]
        .filter(s, s.hasValue() && s.value().all(k, size(s.value()[k]) == 0)))).sum()).sum()
    - name: old
      expression: dyn(oldObject).spec
    - name: oldRules
      expression: variables.old.?ingress.orValue([]) + variables.old.?egress.orValue([])
    # The peers of each rule, and then the subject, which has the fields of a peer.
    - name: oldPeers
      expression: >-
        variables.oldRules.map(r, dyn(r.?from.or(r.?to).orValue([]))) + [dyn([variables.old.?subject.orValue(variables.old)])]
    # The number of lists and selectors that match everything.
    - name: oldEmpty
      expression: >-
        size(variables.oldRules.filter(r, !has(r.ports) && !has(r.protocols)))
        + variables.oldPeers.map(peers, size(peers) == 0 ? 1 : peers.map(p,
        size([p.?podSelector, p.?namespaceSelector, p.?namespaces, p.?nodes, p.?pods.?podSelector, p.?pods.?namespaceSelector]
        .filter(s, s.hasValue() && s.value().all(k, size(s.value()[k]) == 0)))).sum()).sum()
  validations:
    - expression: >-
        !variables.applied.matches('"matchLabels":[{][^}]*":null|"(matchLabels|matchExpressions|from|to|ports|protocols)":null')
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
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-policy-labels
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-policy-labels
  validationActions: [Warn]
---
# Audit mode on a Namespace switches its NetworkPolicies off, so it needs the permission to delete them. The subresources
# can change annotations too. The agents accept only this spelling of the value.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-namespace-mode
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-namespace-mode
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-namespace-mode
  validationActions: [Deny]
---
# Applying a manifest or other Helm values replaces the whole configuration. Omitting a key is also a documented way to
# restore its default, so the update is not refused. YAML has many spellings of a boolean, so every value counts as a
# protection unless it is recognizable as the default.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-dropped-settings
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
    - expression: >-
        !oldObject.?data[?'kith.yaml'].orValue('').matches('(?m)^[^#\n]*encryptNodes')
        || oldObject.data['kith.yaml'].matches('(?m)^[^#\n]*encryptNodes[^#[:alnum:]]*(?i:false)')
        || object.?data[?'kith.yaml'].orValue('').matches('(?m)^[^#\n]*encryptNodes')
      message: "the new configuration omits encryptNodes: true, so each node loses that protection when its agent restarts"
    - expression: >-
        !oldObject.?data[?'kith.yaml'].orValue('').matches('(?m)^[^#\n]*tenantAudit')
        || oldObject.data['kith.yaml'].matches('(?m)^[^#\n]*tenantAudit[^#[:alnum:]]*(?i:true)')
        || object.?data[?'kith.yaml'].orValue('').matches('(?m)^[^#\n]*tenantAudit')
      message: "the new configuration omits tenantAudit: false, so each node loses that protection when its agent restarts"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-dropped-settings
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-dropped-settings
  validationActions: [Warn]
---
apiVersion: v1
kind: Namespace
metadata:
  name: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
    # The agent needs hostNetwork, hostPath volumes and NET_ADMIN.
    pod-security.kubernetes.io/enforce: privileged
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kith
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [""]
    resources: [pods, namespaces]
    verbs: [list, watch]
  - apiGroups: [""]
    # Flow records name the Service that a client connected to.
    resources: [services]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    # No pod CIDR may overlap a Service CIDR.
    resources: [servicecidrs]
    verbs: [list]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [list, watch]
  - apiGroups: [policy.networking.k8s.io]
    # Agents report status conditions. They cannot change a policy's spec.
    resources: [clusternetworkpolicies/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [nodes]
    # The admission policy kith-node narrows patch to the agent's own Node, and there to annotations kith.network/* and to
    # removing the taint kith.network/agent-not-ready.
    verbs: [get, list, watch, patch]
  - apiGroups: [""]
    resources: [nodes/status]
    # The same policy narrows this to NetworkUnavailable=False.
    verbs: [patch]
  - apiGroups: [events.k8s.io]
    # An Event is created in the namespace of the affected object.
    resources: [events]
    verbs: [create]
  - apiGroups: [kith.network]
    resources: [traffichistories]
    # Used only with flows.history. The admission policy kith-history narrows writes to one object per namespace.
    verbs: [get, create, update]
  - apiGroups: [kith.network]
    resources: [egressgateways, nodefirewalls]
    verbs: [list, watch]
  - apiGroups: [kith.network]
    resources: [egressgateways/status, nodefirewalls/status]
    verbs: [patch]
  - apiGroups: [admissionregistration.k8s.io]
    # Agents report admission policies that are missing or have been weakened.
    resources: [validatingadmissionpolicies, validatingadmissionpolicybindings]
    resourceNames: [kith-node, kith-annotations, kith-pod-cidrs, kith-secret, kith-status, kith-history]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: kith
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: kith
subjects:
  - kind: ServiceAccount
    name: kith
    namespace: kith-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [kith-gossip]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [secrets]
    # RBAC cannot restrict create by name. The admission policy kith-secret does.
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # Each agent publishes its status in a Lease. The admission policy kith-status narrows writes to the Lease of its own pod.
    verbs: [list, watch, create, update]
  - apiGroups: [apps]
    # With bootProtection, a stopping agent removes its saved rules if Kith is being uninstalled.
    resources: [daemonsets]
    resourceNames: [kith]
    verbs: [get, watch]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [kith]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kith
subjects:
  - kind: ServiceAccount
    name: kith
    namespace: kith-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kith
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [""]
    # The pod and Service CIDRs of a kubeadm cluster.
    resources: [configmaps]
    resourceNames: [kubeadm-config]
    verbs: [get]
  - apiGroups: [""]
    # The cluster DNS servers, whose responses are trusted for domain names in policies.
    resources: [services]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kith
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kith
subjects:
  - kind: ServiceAccount
    name: kith
    namespace: kith-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kith
  namespace: default
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [discovery.k8s.io]
    # The API server's addresses, which policies can name and no pod CIDR may contain.
    resources: [endpointslices]
    resourceNames: [kubernetes]
    verbs: [get, watch]
  - apiGroups: [""]
    # Read only if that slice does not exist, as on k0s behind a load balancer.
    resources: [endpoints]
    resourceNames: [kubernetes]
    verbs: [get, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kith
  namespace: default
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kith
subjects:
  - kind: ServiceAccount
    name: kith
    namespace: kith-system
---
# Read-only access for users and CI jobs that evaluate policies with the CLI. It exposes the pod specs of all namespaces, so it
# is neither bound nor aggregated by default.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kith-policy-reader
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [""]
    resources: [namespaces, nodes, pods, services]
    verbs: [get, list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [endpoints]
    resourceNames: [kubernetes]
    verbs: [get]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies, servicecidrs]
    verbs: [get, list, watch]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [get, list, watch]
  - apiGroups: [kith.network]
    resources: [egressgateways, nodefirewalls, traffichistories]
    verbs: [get, list, watch]
  - apiGroups: [""]
    # The agents' setting policy.tenantAudit decides which policies are enforced.
    resources: [configmaps]
    resourceNames: [kith]
    verbs: [get]
---
# Lets the built-in roles view, edit and admin read the traffic history of their namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kith-history-reader
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [kith.network]
    resources: [traffichistories]
    verbs: [get, list, watch]
---
# Separates the short lists that pod starts and label changes wait for from the agents' other requests. Lists of all pods or
# NetworkPolicies have cluster scope, so they do not match, and stay in the default flow with the writes.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: kith
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  # Before the built-in kube-system-service-accounts (900) and service-accounts (9000).
  matchingPrecedence: 850
  # The level of the service accounts in kube-system. A level of Kith's own would take concurrency from all others.
  priorityLevelConfiguration:
    name: workload-high
  distinguisherMethod:
    type: ByNamespace
  rules:
    - subjects:
        - kind: ServiceAccount
          serviceAccount:
            name: kith
            namespace: kith-system
      resourceRules:
        - apiGroups: ["", networking.k8s.io]
          resources: [pods, networkpolicies]
          verbs: [list]
          namespaces: ["*"]
        - apiGroups: ["", policy.networking.k8s.io, kith.network]
          resources: [namespaces, clusternetworkpolicies, egressgateways]
          verbs: [list]
          clusterScope: true
          # No effect on these resources. Without it, the API server returns a null that Argo CD can show as a difference.
          namespaces: ["*"]
---
# An agent publishes its signing key and claim as annotations of the Node that its token names. This is the mesh's root of
# trust: without this policy, a compromised node could replace another node's signing key and act as that node. An agent may
# also remove its Node's startup taint and set NetworkUnavailable to False, or to True while its new signing key is not accepted.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-node
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
        resources: [nodes, nodes/*]
        scope: "*"
  matchConditions:
    - name: is-kith
      expression: request.userInfo.username == 'system:serviceaccount:kith-system:kith'
  variables:
    - name: claim
      expression: >-
        has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name' in request.userInfo.extra
        ? request.userInfo.extra['authentication.kubernetes.io/node-name'] : []
    - name: oldAnnotations
      expression: "has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"
    - name: newAnnotations
      expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"
    - name: oldLabels
      expression: "has(oldObject.metadata.labels) ? oldObject.metadata.labels : {}"
    - name: newLabels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    # Converted to maps, so that the comparison includes fields that later Kubernetes versions add.
    - name: oldSpec
      expression: "has(oldObject.spec) ? dyn(oldObject.spec) : dyn({})"
    - name: newSpec
      expression: "has(object.spec) ? dyn(object.spec) : dyn({})"
    - name: oldStatus
      expression: "has(oldObject.status) ? dyn(oldObject.status) : dyn({})"
    - name: newStatus
      expression: "has(object.status) ? dyn(object.status) : dyn({})"
    - name: oldTaints
      expression: "'taints' in variables.oldSpec ? variables.oldSpec.taints : dyn([])"
    - name: newTaints
      expression: "'taints' in variables.newSpec ? variables.newSpec.taints : dyn([])"
    - name: oldConditions
      expression: "'conditions' in variables.oldStatus ? variables.oldStatus.conditions : dyn([])"
    - name: newConditions
      expression: "'conditions' in variables.newStatus ? variables.newStatus.conditions : dyn([])"
  validations:
    - expression: request.operation == 'UPDATE' && (!has(request.subResource) || request.subResource in ['', 'status'])
      message: a Kith agent may only patch Nodes that exist
      reason: Forbidden
    - expression: size(variables.claim) == 1 && variables.claim[0] == request.name
      message: a Kith agent may only patch the Node that it runs on
      reason: Forbidden
    - expression: >-
        variables.newAnnotations.all(k, k.startsWith('kith.network/')
        || (k in variables.oldAnnotations && variables.oldAnnotations[k] == variables.newAnnotations[k]))
        && variables.oldAnnotations.all(k, k.startsWith('kith.network/') || k in variables.newAnnotations)
      message: a Kith agent may only change annotations kith.network/*
      reason: Forbidden
    - expression: >-
        variables.newLabels == variables.oldLabels
        && has(object.metadata.finalizers) == has(oldObject.metadata.finalizers)
        && (!has(object.metadata.finalizers) || object.metadata.finalizers == oldObject.metadata.finalizers)
        && has(object.metadata.ownerReferences) == has(oldObject.metadata.ownerReferences)
        && (!has(object.metadata.ownerReferences) || object.metadata.ownerReferences == oldObject.metadata.ownerReferences)
      message: a Kith agent may only change a Node's annotations, startup taint and NetworkUnavailable condition
      reason: Forbidden
    - expression: >-
        variables.newSpec.all(k, k == 'taints' || (k in variables.oldSpec && variables.oldSpec[k] == variables.newSpec[k]))
        && variables.oldSpec.all(k, k == 'taints' || k in variables.newSpec)
        && variables.newStatus.all(k, k == 'conditions' || (k in variables.oldStatus && variables.oldStatus[k] == variables.newStatus[k]))
        && variables.oldStatus.all(k, k == 'conditions' || k in variables.newStatus)
      message: a Kith agent may only change a Node's annotations, startup taint and NetworkUnavailable condition
      reason: Forbidden
    - expression: >-
        variables.newTaints == variables.oldTaints
        || variables.newTaints == variables.oldTaints.filter(t, t.key != 'kith.network/agent-not-ready')
      message: a Kith agent may only remove the taint kith.network/agent-not-ready
      reason: Forbidden
    - expression: >-
        variables.newConditions == variables.oldConditions
        || (variables.newConditions.filter(c, c.type != 'NetworkUnavailable') == variables.oldConditions.filter(c, c.type != 'NetworkUnavailable')
        && variables.newConditions.filter(c, c.type == 'NetworkUnavailable')
        .map(c, c.status == 'False' || (c.status == 'True' && has(c.reason) && c.reason == 'KithKeyNotAccepted')) == [true])
      message: a Kith agent may only set the condition NetworkUnavailable to False, or to True with the reason KithKeyNotAccepted
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-node
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-node
  validationActions: [Deny]
---
# Only a node's agent may write its Kith annotations, although kubelets, node-feature-discovery and autoscalers can also update
# Nodes. An administrator who must change them, for example to remove a key, uses the group kith:break-glass:
#   kubectl --as=$USER --as-group=system:masters --as-group=kith:break-glass annotate node ...
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-annotations
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
        resources: [nodes, nodes/*]
        scope: "*"
  matchConditions:
    # The policy kith-node covers the agents.
    - name: is-not-kith
      expression: request.userInfo.username != 'system:serviceaccount:kith-system:kith'
    - name: breaks-no-glass
      expression: "!has(request.userInfo.groups) || !('kith:break-glass' in request.userInfo.groups)"
  variables:
    - name: oldAnnotations
      expression: "oldObject != null && has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"
    - name: newAnnotations
      expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"
  validations:
    - expression: >-
        variables.newAnnotations.all(k, !k.startsWith('kith.network/')
        || (k in variables.oldAnnotations && variables.oldAnnotations[k] == variables.newAnnotations[k]))
        && variables.oldAnnotations.all(k, !k.startsWith('kith.network/') || k in variables.newAnnotations)
      message: a Node's annotations kith.network/* may only be changed by its own Kith agent or the group kith:break-glass
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-annotations
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-annotations
  validationActions: [Deny]
---
# The controller manager allocates pod CIDRs. Without this policy, a kubelet could register its Node with any CIDR.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-pod-cidrs
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
        resources: [nodes]
        scope: "*"
  matchConditions:
    - name: is-node
      expression: has(request.userInfo.groups) && 'system:nodes' in request.userInfo.groups
  variables:
    - name: oldCIDRs
      expression: "oldObject != null && has(oldObject.spec.podCIDRs) ? oldObject.spec.podCIDRs : []"
    - name: newCIDRs
      expression: "has(object.spec.podCIDRs) ? object.spec.podCIDRs : []"
  validations:
    - expression: >-
        variables.newCIDRs == variables.oldCIDRs
        && (!has(object.spec.podCIDR) || object.spec.podCIDR == '' || object.spec.podCIDR in variables.oldCIDRs)
      message: a node may not choose its own pod CIDRs
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-pod-cidrs
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-pod-cidrs
  validationActions: [Deny]
---
# The first agent creates the gossip key. Without this policy, it could create any Secret, including service account tokens.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-secret
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
        resources: [secrets]
        scope: "*"
  matchConditions:
    - name: is-kith
      expression: request.userInfo.username == 'system:serviceaccount:kith-system:kith'
  validations:
    - expression: >-
        request.operation == 'CREATE' && object.metadata.namespace == 'kith-system'
        && has(object.metadata.name) && object.metadata.name == 'kith-gossip'
        && (!has(object.type) || object.type == 'Opaque')
      message: a Kith agent may only create the Secret kith-gossip
      reason: Forbidden
    # The Secret's other entries are signing keys that an administrator has accepted.
    - expression: has(object.data) && object.data.all(k, k == 'key')
      message: a Kith agent may only create the gossip key
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-secret
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-secret
  validationActions: [Deny]
---
# Each agent publishes its status in a Lease that has the name of its pod, and is deleted with that pod. `kith status` and
# `kith mesh accept` rely on it when pods/exec fails, so no other agent or user may write that status. The exception is
# the restore of a backup: a user who may exec into the agents, and so controls them already, may create a Lease with a status.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-status
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    # Keeps the kubelets' heartbeats, and leader elections in other namespaces, independent of this policy.
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: "kith-system"
    resourceRules:
      - apiGroups: [coordination.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [leases]
        scope: "*"
  variables:
    - name: isAgent
      expression: request.userInfo.username == 'system:serviceaccount:kith-system:kith'
    - name: podName
      expression: "request.userInfo.?extra[?'authentication.kubernetes.io/pod-name'].orValue([])"
    - name: podUID
      expression: "request.userInfo.?extra[?'authentication.kubernetes.io/pod-uid'].orValue([])"
    - name: oldStatus
      expression: "oldObject == null ? '' : oldObject.metadata.?annotations[?'kith.network/status'].orValue('')"
    - name: newStatus
      expression: "object.metadata.?annotations[?'kith.network/status'].orValue('')"
    - name: otherLabelKeys
      expression: "object.metadata.?labels.orValue({}).filter(k, k != 'kith.network/agent-status')"
    - name: otherAnnotationKeys
      expression: "object.metadata.?annotations.orValue({}).filter(k, k != 'kith.network/status')"
  validations:
    - expression: >-
        !variables.isAgent || (size(variables.podName) == 1 && object.metadata.?name.orValue('') == variables.podName[0])
      message: a Kith agent may only write the Lease of its own pod
      reason: Forbidden
    - expression: >-
        !variables.isAgent || (size(variables.podUID) == 1 && !has(object.metadata.finalizers)
        && has(object.metadata.ownerReferences) && size(object.metadata.ownerReferences) == 1
        && object.metadata.ownerReferences.all(o, o.apiVersion == 'v1' && o.kind == 'Pod'
        && o.name == object.metadata.name && o.uid == variables.podUID[0]))
      message: the Lease of a Kith agent must be owned by its pod, and have no finalizers
      reason: Forbidden
    # Mutating webhooks run first, so the labels and annotations that they add count as the agent's.
    - expression: >-
        !variables.isAgent || (size(variables.newStatus) <= 32768 && size(variables.otherLabelKeys) <= 64
        && variables.otherAnnotationKeys.map(k, size(k) + size(object.metadata.annotations[k])).sum() <= 8192)
      message: the Lease of a Kith agent may only contain a status of at most 32 KiB, 64 other labels and 8 KiB of other annotations
      reason: Forbidden
    - expression: >-
        !variables.isAgent || (variables.otherLabelKeys + variables.otherAnnotationKeys)
        .all(k, !k.startsWith('kith.network/') && !k.startsWith('apiserver.kubernetes.io/'))
      message: the Lease of a Kith agent may have no other label or annotation that is reserved for Kith or the API server
      reason: Forbidden
    - expression: >-
        variables.isAgent || variables.newStatus == variables.oldStatus || (request.operation == 'CREATE'
        && authorizer.group('').resource('pods').subresource('exec').namespace(request.namespace).check('create').allowed())
      message: the annotation kith.network/status of a Lease may only be written by its agent, or restored in a new Lease by a user with pods/exec
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-status
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-status
  validationActions: [Deny]
---
# Agents write one TrafficHistory per namespace. Without this policy, an agent could create any number of them, block the
# deletion of a namespace with a finalizer, or overwrite a newer format.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-history
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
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
        resources: [traffichistories]
        scope: "*"
  matchConditions:
    - name: is-kith
      expression: request.userInfo.username == 'system:serviceaccount:kith-system:kith'
  variables:
    - name: oldMetadata
      expression: "oldObject == null ? dyn({}) : dyn(oldObject).metadata"
    - name: newMetadata
      expression: dyn(object).metadata
    - name: oldLabels
      expression: "'labels' in variables.oldMetadata ? variables.oldMetadata.labels : dyn({})"
    - name: newLabels
      expression: "'labels' in variables.newMetadata ? variables.newMetadata.labels : dyn({})"
  validations:
    - expression: object.metadata.?name.orValue('') == 'kith'
      message: a Kith agent may only write the TrafficHistory named kith
      reason: Forbidden
    - expression: >-
        ['finalizers', 'ownerReferences'].all(k, (k in variables.newMetadata) == (k in variables.oldMetadata)
        && (!(k in variables.newMetadata) || variables.newMetadata[k] == variables.oldMetadata[k]))
      message: a Kith agent may not change the finalizers or owners of a TrafficHistory
      reason: Forbidden
    # Mutating webhooks run first, so the labels and annotations that they add count as the agent's. An annotation's value
    # may change, because some webhooks record the last writer. The API server limits the size of annotations.
    - expression: >-
        variables.oldLabels.all(k, k in variables.newLabels && variables.newLabels[k] == variables.oldLabels[k])
        && (!('annotations' in variables.oldMetadata)
        || variables.oldMetadata.annotations.all(k, 'annotations' in variables.newMetadata && k in variables.newMetadata.annotations))
      message: a Kith agent must keep the labels and annotations of a TrafficHistory
      reason: Forbidden
    - expression: size(variables.newLabels) <= 64 || variables.newLabels == variables.oldLabels
      message: a Kith agent may not give a TrafficHistory more than 64 labels
      reason: Forbidden
    - expression: oldObject == null || dyn(object).formatVersion >= dyn(oldObject).formatVersion
      message: a Kith agent may not replace a TrafficHistory with an older format
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-history
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-history
  validationActions: [Deny]
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
data:
  kith.yaml: |
    # Kith agent configuration. Every key is listed with its default. To change one, remove the # before it and before its section.
    # An unknown key or invalid value stops the agent with an error that names the line. Agents read this file only at startup:
    # kubectl -n kith-system rollout restart daemonset/kith

    # Log level: `debug`, `info`, `warn` or `error`.
    #logLevel: info

    # The node network that carries the encrypted packets. Each node uses its InternalIP, unless `interface`, `cidrs` or `reaches`
    # selects another address. The address must match all keys that are set. If none matches, the agent reports the problem and
    # waits, and the node's existing tunnels keep working.
    #underlay:
      # IP family of the encrypted packets: `auto` (that of the node's first InternalIP), `ipv4` or `ipv6`.
      #family: auto
      # Interface that has the address: `auto`, a name, or a regular expression that matches the whole name, such as `eth1|ens.*`.
      #interface: auto
      # Use an address in one of these CIDRs, such as `[10.50.0.0/16]`.
      #cidrs: []
      # Use the source address of the route to this destination: `auto`, `api-server`, or an IP address such as a gateway's.
      #reaches: auto
      # MTU of the node network: `auto` (the interface's MTU), or 1280 to 65535. The pod MTU is 60 bytes less, or 80 over IPv6.
      #mtu: auto

    # The encrypted tunnels between nodes.
    #wireguard:
      # UDP port of the first WireGuard device. The second device uses the next port. Both must be open between all nodes.
      #port: 51820
      # WireGuard implementation: `auto` (the kernel's if available, otherwise wireguard-go), `kernel` or `userspace`.
      #implementation: auto
      # Key rotation interval: at least `10m`, or `off` to rotate only with `kith mesh rotate`. Pods lose no packets.
      #rotation: 168h
      # Negotiate a post-quantum preshared key (ML-KEM-768) for each pair of nodes.
      #presharedKeys: true

    # The membership protocol by which agents detect unresponsive nodes.
    #gossip:
      # TCP and UDP port. It must be open between all nodes.
      #port: 7950

    # Agents probe each other through the tunnel to check connectivity and discover the path MTU.
    #probe:
      # UDP port inside the tunnel. It does not need to be open on the node network.
      #port: 7947

    # Agents announce a new pod's IP to each other before it appears in the API.
    #announce:
      # UDP port inside the tunnel. It does not need to be open on the node network.
      #port: 7948

    # The endpoint for the kubelet's readiness and liveness probes.
    #health:
      # TCP port on the loopback address. Without Helm, also change the port of the DaemonSet's probes.
      #port: 7949

    # Prometheus metrics (docs/metrics.md). Processes on the node can always read them at `health.port`.
    #metrics:
      # Additional listen address: `off`, or an IP and port such as `0.0.0.0:7951`. There is no authentication, so pods can also
      # read the metrics unless a policy denies it.
      #address: off
      # Serve the agent's Go pprof profiles at `health.port`.
      #pprof: false

    # Policy enforcement.
    #policy:
      # Maximum size of one policy in elements, 8192 to 1048576. A rule that exceeds it fails closed (docs/reference/limits.md).
      #maxElements: 65536
      # Additional DNS servers whose responses are trusted for `domainNames` rules. Kith always trusts the cluster DNS (Services in
      # kube-system labeled `k8s-app=kube-dns`, and their endpoints), the node's DNS servers and 169.254.0.0/16. Pods with a custom
      # `dnsConfig` may need this: names resolved by other servers stay blocked, which the agent logs.
      #nameServers: []
      # Let established connections skip policy evaluation until the node's rules change. A change still applies to their next
      # packet. Kith records the verdict in the conntrack mark.
      #offload: true
      # Bits of the conntrack mark that `offload` uses: at least 4 adjacent bits outside 0x0100e000. Other software on the node must
      # not use them. With fewer bits, the agent has to clear old marks more often.
      #conntrackMarkMask: "0xfe000000"
      # Each agent reports a digest of the ClusterNetworkPolicies that it enforces. `true` sends it through the tunnel, so that a
      # policy change updates no Node. `false` writes it to the Node annotation `kith.network/cluster-policies`. `auto` uses the tunnel
      # above 50 nodes.
      #directDigests: auto
      # A node whose agent has not reached the API server for this long opens the management ports that a NodeFirewall restricts.
      # From `30s` to `24h`.
      #reopenManagementAfter: 10m
      # Honor audit mode and enforcement periods on NetworkPolicies and Namespaces. With `false`, every NetworkPolicy is always
      # enforced, and `kith policy apply` refuses NetworkPolicies (docs/policy/safeguards.md).
      #tenantAudit: true

    # How the pods' connections start and end. Regardless of these settings, the pods with the most conntrack entries are
    # limited when the node's table is 80% full.
    #connections:
      # Maximum rate and burst of new connections per pod: `off`, or 10 to 1000000 per second. Excess packets are dropped, so
      # clients wait and retry.
      #newPerSecond: off
      # Reset both ends of an open TCP connection once policies have denied it for this long: `1s` to `1h`, or `off`. With `off`, such
      # connections and those of deleted pods are dropped silently (docs/concepts/connection-resets.md).
      #resetAfter: 30s

    # Flow records for `kith flows`.
    #flows:
      # What to record: `all` (new connections and denied packets) or `denied`.
      #record: all
      # Create a rate-limited `PolicyDenied` Event on a pod whose connection was denied (docs/reference/events.md).
      #events: true
      # Write records as JSON lines for a log collector: `off`, `denied` or `all`. They appear in the log of an additional container,
      # `flows`. Without Helm or `kith install`, also patch the DaemonSet with flow-export.yaml (docs/operations/flows.md).
      #export: off
      # Also export the node firewall's records. On a public address, port scans add up to about ten lines per second.
      #exportFirewall: false
      # Memory for each agent's records in MiB: 8 to 1024, or `off` to disable recording. The oldest records are dropped first.
      #memoryMiB: 16
      # Keep 30 days of each namespace's distinct connections in a TrafficHistory object, which the role `view` can read. This
      # overrides `record: denied` and `memoryMiB: off`.
      #history: false

    # CIDRs that contain the pod CIDRs of all nodes. A Node's pod CIDR outside them is rejected. If empty, kubeadm's `podSubnet` is
    # used when available. Pod CIDRs that overlap node, Service or link-local addresses are always rejected.
    # Kith drops packets for the part that no Node has, unless the node has a specific route to it.
    #podCIDRs: []

    # Pin each node's signing key for the lifetime of its Node object. A new key then requires `kith mesh accept NODE`. Set this to
    # `false` if nodes lose `stateDir` but keep their Node, for example when upgrades reimage them. Anyone who can write a Node's
    # annotations can then act as that node.
    #holdSigningKeys: true

    # Masquerade (SNAT) pod traffic that leaves the cluster to the node's IP. Set this to `false` if your network routes pod IPs.
    #masquerade: true
    # External destinations that are not masqueraded and see pod IPs. These CIDRs may include nodes: traffic to another node's IP
    # is always masqueraded, because nodes accept pod source IPs only from the tunnel.
    #nonMasqueradeCIDRs: []

    # Encrypt the connections of pods to the IPs of other nodes: hostNetwork pods, hostPorts and NodePorts. Set this to `false` only
    # if the nodes cannot accept that traffic on Kith's interfaces (docs/concepts/encryption.md).
    #encryptPodsToNodes: true

    # Also encrypt the nodes' own connections to each other, including those of hostNetwork pods. This implies `encryptPodsToNodes`.
    # Traffic between sites is encrypted regardless (docs/concepts/node-encryption.md).
    #encryptNodes: false

    # Save the node firewall and a guard against unencrypted traffic, and load them at the next boot. Kith installs a systemd unit for
    # that where it can (docs/operations/boot-protection.md).
    #bootProtection: true

    # Apply the DROP and REJECT rules of iptables' FORWARD chain to pod traffic. If this is `false` and the chain drops by default, as
    # with Docker and ufw, Kith accepts pod traffic before those rules (docs/operations/firewalls.md).
    #honorForwardRules: true

    # Traffic to node IPs that uses the tunnel.
    #nodeTraffic:
      # Up to 32 TCP ports that stay outside the tunnel, so that a node can always rejoin. They must carry their own encryption. The
      # API server's port is always exempt, and so are the kubelet's and the gossip port within a site.
      #exemptPorts: [22, 2379, 2380, 6443, 9345]
      # CIDRs that contain the IPs of all nodes. Other addresses that a Node reports are not routed to it. If empty, any address is
      # accepted, with limits for the local gateways and DNS servers.
      #cidrs: []
      # CIDRs of addresses that nodes have but do not report, such as a keepalived IP. All traffic from them is unencrypted and keeps
      # its source. Replies to unencrypted requests do not need this.
      #virtualIPs: []

    # Coexistence with the previous CNI plugin during a migration (docs/install/migration.md).
    #migration:
      # Interfaces that carry that plugin's traffic between nodes, such as `[flannel.1]`.
      #interfaces: []
      # Nodes that may still use that plugin. Until a node runs Kith, its pod traffic passes unencrypted on those interfaces.
      #nodes: []

    # The container runtime's CNI directories. Like `stateDir` and `runDir`, they are mounted from the host. Without Helm, also
    # change the DaemonSet's volumes and mounts.
    #cni:
      # Directory of the CNI plugin binaries.
      #binDir: /opt/cni/bin
      # Directory of the CNI network configuration.
      #confDir: /etc/cni/net.d

    # Host directory for keys and IP allocations. It must persist across reboots.
    #stateDir: /var/lib/kith
    # Host directory for the agent's socket. It may be cleared at reboot.
    #runDir: /run/kith
---
# A second wireguard-go process on each node, which takes over the tunnel while the agent's pod is replaced. It is idle if
# the kernel has WireGuard.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kith-wireguard
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kith-wireguard
  # The new pod starts before the old one stops, so a node has a process even while both DaemonSets roll.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kith-wireguard
        app.kubernetes.io/instance: kith
      annotations:
        checksum/config: 6519d9686e0ce4ecbe41697f7c643838ed5d9fc7e1eb011ea2554446cd5c45bf
    spec:
      serviceAccountName: kith
      # Only the agent container mounts a service account token.
      automountServiceAccountToken: false
      hostNetwork: true
      dnsPolicy: Default
      enableServiceLinks: false
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 5
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      securityContext:
        runAsUser: 0
        runAsGroup: 0
        # Allows access to host paths where SELinux is enforcing.
        seLinuxOptions:
          type: spc_t
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: wireguard
          image: ghcr.io/kithnet/kith:v0.10.0
          imagePullPolicy: IfNotPresent
          command: [/kith-wireguard]
          args: [--config=/etc/kith/kith.yaml]
          env:
            - name: KITH_MEMORY_LIMIT
              valueFrom:
                resourceFieldRef: {containerName: wireguard, resource: limits.memory, divisor: "0"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [NET_ADMIN]
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 50m
              memory: 32Mi
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: wireguard, mountPath: /var/run/wireguard}
            # Mounts the directory, not the device, so that the pod also starts on nodes without TUN.
            - {name: tun, mountPath: /dev/net, readOnly: true}
          # Only a delay, not a health check: keeps the old pod until this container has run for three seconds. With
          # minReadySeconds instead, a surge rollout can stall: the DaemonSet controller loses its timer when it retries a sync.
          startupProbe:
            exec:
              command: [/kith-wireguard, --help]
            initialDelaySeconds: 3
            periodSeconds: 1
            timeoutSeconds: 10
            failureThreshold: 60
      volumes:
        - name: config
          configMap:
            name: kith
        - name: wireguard
          hostPath: {path: "/run/kith/wireguard", type: DirectoryOrCreate}
        - name: tun
          hostPath: {path: /dev/net, type: DirectoryOrCreate}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kith
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 10%
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kith
        app.kubernetes.io/instance: kith
        app.kubernetes.io/version: "v0.10.0"
      annotations:
        kubectl.kubernetes.io/default-container: agent
        # Restarts the pods when the configuration changes.
        checksum/config: 6519d9686e0ce4ecbe41697f7c643838ed5d9fc7e1eb011ea2554446cd5c45bf
    spec:
      serviceAccountName: kith
      # Only the agent container mounts a service account token.
      automountServiceAccountToken: false
      hostNetwork: true
      dnsPolicy: Default
      enableServiceLinks: false
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 5
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      securityContext:
        runAsUser: 0
        runAsGroup: 0
        # Allows access to host paths where SELinux is enforcing.
        seLinuxOptions:
          type: spc_t
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        # Copies the CNI plugins to the host, replacing each file atomically, and installs the systemd unit of boot protection.
        - name: install-cni
          image: ghcr.io/kithnet/kith:v0.10.0
          imagePullPolicy: IfNotPresent
          command: [/kith-agent, install-cni]
          args: [--config=/etc/kith/kith.yaml]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # Root may not own the directory, for example with Kubespray.
              add: [DAC_OVERRIDE]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: cni-bin, mountPath: "/opt/cni/bin" }
            - {name: install-record, mountPath: /var/lib/kith-install}
            - {name: etc, mountPath: /host/etc}
      containers:
        - name: agent
          image: ghcr.io/kithnet/kith:v0.10.0
          imagePullPolicy: IfNotPresent
          command: [/kith-agent]
          args: [--config=/etc/kith/kith.yaml, --proc-sys=/host/proc/sys]
          # Shows why an agent refuses to start even if its log cannot be read.
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: {apiVersion: v1, fieldPath: spec.nodeName}
            - name: POD_NAME
              valueFrom:
                fieldRef: {apiVersion: v1, fieldPath: metadata.name}
            - name: POD_UID
              valueFrom:
                fieldRef: {apiVersion: v1, fieldPath: metadata.uid}
            - name: KITH_MEMORY_LIMIT
              valueFrom:
                resourceFieldRef: {containerName: agent, resource: limits.memory, divisor: "0"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # NET_ADMIN: nftables, WireGuard, addresses and routes. SYS_ADMIN: entering a pod's network namespace, and writing to sysfs.
              # NET_RAW: delivering delayed DNS responses. DAC_OVERRIDE: writing to a CNI directory that root does not own.
              # NET_BROADCAST: netlink notifications from the pods' network namespaces.
              add: [DAC_OVERRIDE, NET_ADMIN, NET_BROADCAST, NET_RAW, SYS_ADMIN]
          # Ready means: this node enforces every policy it knows and can start pods.
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 7949, path: /readyz}
            # A failed probe causes a Warning Event. The agent opens its port during the delay, and then responds once it is ready.
            initialDelaySeconds: 2
            periodSeconds: 5
            timeoutSeconds: 10
          # Checks only that the agent responds. Kernel rules and routes keep working while it restarts.
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: 7949, path: /livez}
            initialDelaySeconds: 30
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 50m
              memory: 128Mi
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: cni-conf, mountPath: "/etc/cni/net.d" }
            - {name: state, mountPath: "/var/lib/kith" }
            - {name: run, mountPath: "/run/kith" }
            - {name: wireguard, mountPath: /var/run/wireguard}
            - {name: install-record, mountPath: /var/lib/kith-install}
            - {name: cni-cache, mountPath: /host/var/lib/cni, readOnly: true}
            # The runtime mounts pods' network namespaces here after the agent has started, and may use either path.
            - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
            - {name: netns, mountPath: /var/run/netns, mountPropagation: HostToContainer}
            # /proc/sys is read-only in a container, so its per-network-namespace part is mounted writable.
            - {name: sysctl, mountPath: /host/proc/sys/net}
        # wireguard-go runs in a separate container, so that an agent restart does not interrupt the tunnel.
        - name: wireguard
          image: ghcr.io/kithnet/kith:v0.10.0
          imagePullPolicy: IfNotPresent
          command: [/kith-wireguard]
          args: [--config=/etc/kith/kith.yaml]
          env:
            - name: KITH_MEMORY_LIMIT
              valueFrom:
                resourceFieldRef: {containerName: wireguard, resource: limits.memory, divisor: "0"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [NET_ADMIN]
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 50m
              memory: 32Mi
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: wireguard, mountPath: /var/run/wireguard}
            # Mounts the directory, not the device, so that the pod also starts on nodes without TUN.
            - {name: tun, mountPath: /dev/net, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: kith
        - name: token
          projected:
            sources:
              - serviceAccountToken:
                  path: token
                  expirationSeconds: 3607
              - configMap:
                  name: kube-root-ca.crt
                  items:
                    - {key: ca.crt, path: ca.crt}
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}
        - name: cni-bin
          hostPath: {path: "/opt/cni/bin", type: DirectoryOrCreate}
        - name: cni-conf
          hostPath: {path: "/etc/cni/net.d", type: DirectoryOrCreate}
        - name: state
          hostPath: {path: "/var/lib/kith", type: DirectoryOrCreate}
        - name: run
          hostPath: {path: "/run/kith", type: DirectoryOrCreate}
        - name: wireguard
          hostPath: {path: "/run/kith/wireguard", type: DirectoryOrCreate}
        # Lists the directories that Kith has used on the node. Its path is fixed, so that it is found without the configuration.
        - name: install-record
          hostPath: {path: /var/lib/kith-install, type: DirectoryOrCreate}
        # Only install-cni mounts this. A mount of /etc/systemd/system would stop the pod on hosts that lack the directory and have
        # a read-only /etc, such as Talos.
        - name: etc
          hostPath: {path: /etc, type: Directory}
        # The runtime's record of each pod's network, from which the agent rebuilds a damaged IPAM journal.
        - name: cni-cache
          hostPath: {path: /var/lib/cni, type: DirectoryOrCreate}
        - name: netns
          hostPath: {path: /run/netns, type: DirectoryOrCreate}
        - name: sysctl
          hostPath: {path: /proc/sys/net, type: Directory}
        - name: tun
          hostPath: {path: /dev/net, type: DirectoryOrCreate}
