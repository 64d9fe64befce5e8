# Everything Kith needs in a cluster: kubectl apply -f kith.yaml
# Made from the chart helm/kith with its default values by `make generate`; edit the chart.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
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
                              x-kubernetes-validations:
                              - message: Invalid CIDR format provided
                                rule: isCIDR(self) && cidr(self) == cidr(self).masked()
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
                              x-kubernetes-validations:
                              - message: Invalid CIDR format provided
                                rule: isCIDR(self) && cidr(self) == cidr(self).masked()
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
apiVersion: v1
kind: Namespace
metadata:
  name: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
    # The agent configures the node's network: host network, host paths, NET_ADMIN.
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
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
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [""]
    resources: [pods, namespaces]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    # The Services' ranges: no node's pods get an address there.
    resources: [servicecidrs]
    verbs: [list]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [list, watch]
  - apiGroups: [policy.networking.k8s.io]
    # Conditions: what is accepted, and on how many nodes it is enforced. The policies themselves stay out of reach.
    resources: [clusternetworkpolicies/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [nodes]
    # The admission policy kith-node narrows patch to the agent's own Node, and there to annotations kith.network/* and to
    # taking away the taint kith.network/agent-not-ready.
    verbs: [get, list, watch, patch]
  - apiGroups: [""]
    resources: [nodes/status]
    # The same policy narrows this to NetworkUnavailable=False.
    verbs: [patch]
  - apiGroups: [events.k8s.io]
    # What a person must act on: an Event is in the namespace of what it is about. None is changed or read.
    resources: [events]
    verbs: [create]
  - apiGroups: [admissionregistration.k8s.io]
    # Is what holds others to what is theirs still there, and as it was installed?
    resources: [validatingadmissionpolicies, validatingadmissionpolicybindings]
    resourceNames: [kith-node, kith-annotations, kith-pod-cidrs, kith-secret]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: kith
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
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
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [kith-gossip]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [secrets]
    # RBAC cannot narrow create by name: the admission policy kith-secret does.
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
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
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [""]
    # Where kubeadm made the cluster: the pods' and the Services' ranges.
    resources: [configmaps]
    resourceNames: [kubeadm-config]
    verbs: [get]
  - apiGroups: [""]
    # Where the cluster's names are served: from there nodes learn what domain names in policies stand for.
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
    app.kubernetes.io/version: v0.1.0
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
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
rules:
  - apiGroups: [discovery.k8s.io]
    # Where the API server is: no node's pods get an address that it has.
    resources: [endpointslices]
    resourceNames: [kubernetes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kith
  namespace: default
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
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
# An agent publishes its signing key and its claim as annotations of its own Node: the token's node claim must name the
# Node. All trust in the mesh begins here: without this policy, a node that is taken over can give another node a signing
# key of its own, and so claim that node's place. Of the rest of its Node an agent changes only what keeps pods away until
# it enforces: it takes one taint away, and says that the network is there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-node
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [nodes, nodes/*]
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
    # As maps, these have their fields of later versions, too.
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
      message: Kith agents only patch Nodes that exist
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
      message: a Kith agent may change nothing of a Node but annotations, one taint and one condition
      reason: Forbidden
    - expression: >-
        variables.newSpec.all(k, k == 'taints' || (k in variables.oldSpec && variables.oldSpec[k] == variables.newSpec[k]))
        && variables.oldSpec.all(k, k == 'taints' || k in variables.newSpec)
        && variables.newStatus.all(k, k == 'conditions' || (k in variables.oldStatus && variables.oldStatus[k] == variables.newStatus[k]))
        && variables.oldStatus.all(k, k == 'conditions' || k in variables.newStatus)
      message: a Kith agent may change nothing of a Node but annotations, one taint and one condition
      reason: Forbidden
    - expression: >-
        variables.newTaints == variables.oldTaints
        || variables.newTaints == variables.oldTaints.filter(t, t.key != 'kith.network/agent-not-ready')
      message: a Kith agent may only take away the taint kith.network/agent-not-ready
      reason: Forbidden
    - expression: >-
        variables.newConditions == variables.oldConditions
        || (variables.newConditions.filter(c, c.type != 'NetworkUnavailable') == variables.oldConditions.filter(c, c.type != 'NetworkUnavailable')
        && variables.newConditions.filter(c, c.type == 'NetworkUnavailable').map(c, c.status) == ['False'])
      message: a Kith agent may only set the condition NetworkUnavailable, to False
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-node
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-node
  validationActions: [Deny]
---
# Only a node's agent may write what the node says of itself, though others may change Nodes: kubelets,
# node-feature-discovery, autoscalers and their like have tokens on many nodes. Who must, as to remove a key, asks as
# a member of the group kith:break-glass:
#   kubectl --as=$USER --as-group=system:masters --as-group=kith:break-glass annotate node ...
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-annotations
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [nodes, nodes/*]
  matchConditions:
    # The policy kith-node judges the agents.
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
      message: annotations kith.network/* of a Node are its own Kith agent's, or the group kith:break-glass's, to change
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-annotations
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-annotations
  validationActions: [Deny]
---
# Pod CIDRs are allocated by the controller manager. A kubelet may make its own Node, and nothing else keeps it from
# asking for any CIDR.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-pod-cidrs
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [nodes]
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
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-pod-cidrs
  validationActions: [Deny]
---
# The first agent makes the gossip key. Without this it could make Secrets of any name and type, service account
# tokens included.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kith-secret
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [secrets]
  matchConditions:
    - name: is-kith
      expression: request.userInfo.username == 'system:serviceaccount:kith-system:kith'
  validations:
    - expression: >-
        request.operation == 'CREATE' && object.metadata.namespace == 'kith-system'
        && has(object.metadata.name) && object.metadata.name == 'kith-gossip'
        && (!has(object.type) || object.type == 'Opaque')
      message: Kith agents only make the Secret kith-gossip
      reason: Forbidden
    # What else is in the Secret says which signing keys an administrator accepts.
    - expression: has(object.data) && object.data.all(k, k == 'key')
      message: Kith agents only make the gossip key
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kith-secret
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  policyName: kith-secret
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
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
data:
  kith.yaml: |
    # Configuration of Kith's agents. Every key is listed here with its default; remove the # in front of those you
    # change. A key or value that Kith does not know is refused at start, with its line. Agents read the file when they
    # start: kubectl -n kith-system rollout restart daemonset/kith

    # How much the agents log: debug, info, warn, error.
    #logLevel: info

    # The network between the nodes that carries the encrypted packets. A node has one address there: its InternalIP, unless
    # interface, cidrs or reaches choose another. All that are given must fit; where no address of a node does, its agent waits and
    # says so, and what the node had of the mesh stays.
    #underlay:
      # IP version of the encrypted packets: auto (that of the node's first InternalIP), ipv4, ipv6.
      #family: auto
      # The interface of the address: auto, a name, or a regular expression for the whole name, such as eth1|ens.*
      #interface: auto
      # Networks of which one has the address, such as [10.50.0.0/16].
      #cidrs: []
      # The address from which the node sends to another: auto, api-server, or an address, such as a gateway's.
      #reaches: auto
      # Size of its packets: auto (the interface's), or 1360 to 65535. Pods get 60 bytes less, over IPv6 80 bytes less.
      #mtu: auto

    #wireguard:
      # UDP port, open between all nodes, and so is the next one: each of the mesh's two devices has its own.
      #port: 51820
      # Who encrypts: auto (the kernel where it can, else wireguard-go), kernel, userspace.
      #implementation: auto
      # How often the keys change, without loss: a time from 10m, or off (then only by hand: kith mesh rotate).
      #rotation: 168h
      # A secret of each two nodes beside WireGuard's keys, against quantum computers to come: true, false.
      #presharedKeys: true

    #gossip:
      # TCP and UDP port, open between all nodes.
      #port: 7950

    # Nodes probe each other through the tunnel: does it carry packets, and how large?
    #probe:
      # UDP port on the nodes' own addresses inside the mesh. It need not be open between the nodes themselves.
      #port: 7947

    # Nodes tell each other through the tunnel what address a new pod has, before the API does.
    #announce:
      # UDP port on the nodes' own addresses inside the mesh. It need not be open between the nodes themselves.
      #port: 7948

    # The kubelet asks whether the agent is ready and alive.
    #health:
      # TCP port on the loopback address. The DaemonSet's probes name it, too.
      #port: 7949

    # Prometheus' metrics (docs/metrics.md), which the agent serves at health.port to processes of its own node.
    #metrics:
      # Where others may read them, too: off, or an address and a port, such as 0.0.0.0:7951 for all addresses of each node. Whoever
      # reaches it can read them, pods, too, unless a policy forbids it.
      #address: off
      # Go's profiles of the agent, at health.port: true, false.
      #pprof: false

    # What policies may cost.
    #policy:
      # How many elements one policy may come to, 8192 to 1048576. A network counts 1, and 1 for each except; a port 1; a domain
      # name and what selects pods or nodes 64, or 2048 where it selects without a label's value; the same selectors count once.
      # A rule with which it would be more closes: one that accepts allows nothing, one that denies or passes on denies all. The
      # agents' log, kith status and the policy's conditions say so.
      #maxElements: 65536
      # Name servers whose answers teach nodes what domain names stand for (domainNames), besides the cluster's own (Services in
      # kube-system with the label k8s-app=kube-dns, and what is behind them), each node's, and 169.254.0.0/16. Pods with a
      # dnsConfig of their own may need it: the names that they ask elsewhere stay closed, and the agents' log says so.
      #nameServers: []
      # Packets of open connections between pods skip all rules of the node, which costs less, until Kith's rules change: true, false.
      # Where the kernel has no flowtables, each packet is judged.
      #offload: false

    # What pods take of the node's table of connections, which they share. Whatever is here, those who hold most are limited when
    # it is 80 % full.
    #connections:
      # How many connections one pod may open in a second, and as many at once: off (any number), or 10 to 1000000. What is beyond
      # is dropped: programs try again, and wait for it.
      #newPerSecond: off

    # What policies do, for kith flows.
    #flows:
      # What is recorded: all (connections that begin, and packets that are denied), denied.
      #record: all
      # How much memory an agent may use for its records, in MiB: 8 to 1024, or off (nothing is recorded). The newest stay.
      #memoryMiB: 16

    # The ranges that the pod CIDRs of all nodes lie in: a Node that asks for another gets none. Without any, kubeadm's podSubnet
    # where kubeadm's configuration is there. What is somebody else's (nodes' addresses, Services, link-local) no Node ever gets.
    #podCIDRs: []

    # The signing key by which a node was heard holds as long as its Node object lives: another needs an administrator's word
    # (kith mesh accept NODE). false where nodes lose stateDir (below) and keep their Node, as with images that are rewritten at
    # each upgrade: then who may write a Node's annotations speaks for that node.
    #holdSigningKeys: true

    # Pod traffic that leaves the cluster gets the node's address; false where the network routes pod addresses itself.
    #masquerade: true
    # Destinations outside the cluster that see the pods' own addresses. Nodes may lie in them: a pod that goes to another node is
    # masqueraded always, since nodes hear pods by the mesh alone.
    #nonMasqueradeCIDRs: []

    # Where the container runtime looks for plugins and network configurations. These folders and the two below are
    # mounted from the node: the chart mounts what its values name; else change the DaemonSet's volumes and mounts, too.
    #cni:
      #binDir: /opt/cni/bin
      #confDir: /etc/cni/net.d

    # Keys and addresses, kept over restarts.
    #stateDir: /var/lib/kith
    # The agent's socket; may be lost at reboot.
    #runDir: /run/kith
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: v0.1.0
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
      annotations:
        kubectl.kubernetes.io/default-container: agent
        # Agents read their configuration when they start: another one starts them again.
        checksum/config: 7695f4c5da22cc0a74c824c73eeff062845426a98f942047ec722023f8c4494d
    spec:
      serviceAccountName: kith
      # Only the agent gets a token, see its mounts.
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
        # Where SELinux is enforced, a container may otherwise touch nothing of the node; elsewhere this means nothing.
        seLinuxOptions:
          type: spc_t
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        # Copies the plugins into the node's folder; each file is replaced as a whole.
        - name: install-cni
          image: docker.io/kithnet/kith:v0.1.0
          imagePullPolicy: IfNotPresent
          command: [/kith-agent, install-cni]
          args: [--config=/etc/kith/kith.yaml]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: cni-bin, mountPath: "/opt/cni/bin" }
      containers:
        - name: agent
          image: docker.io/kithnet/kith:v0.1.0
          imagePullPolicy: IfNotPresent
          command: [/kith-agent]
          args: [--config=/etc/kith/kith.yaml, --proc-sys=/host/proc/sys]
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: KITH_MEMORY_LIMIT
              valueFrom:
                resourceFieldRef: {containerName: agent, resource: limits.memory}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # NET_ADMIN: nftables, WireGuard, addresses and routes. SYS_ADMIN: entering a pod's network namespace.
              # NET_RAW: handing a pod an answer of its name server, once what it says is known here.
              add: [NET_ADMIN, NET_RAW, SYS_ADMIN]
          # Ready means: this node enforces every policy it knows and can start pods.
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 7949, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 5
          # Alive means: the agent answers, ready or not. What is in the kernel works on while the agent is away.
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
              memory: 64Mi
          volumeMounts:
            - {name: config, mountPath: /etc/kith, readOnly: true}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: cni-conf, mountPath: "/etc/cni/net.d" }
            - {name: state, mountPath: "/var/lib/kith" }
            - {name: run, mountPath: "/run/kith" }
            - {name: wireguard, mountPath: /var/run/wireguard}
            # Pods' network namespaces appear here after the agent started, under either name.
            - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
            - {name: netns, mountPath: /var/run/netns, mountPropagation: HostToContainer}
            # /proc/sys is read-only in a container; this is its part that belongs to a network namespace.
            - {name: sysctl, mountPath: /host/proc/sys/net}
        # A process of its own, so that a restart of the agent does not cut the tunnel.
        - name: wireguard
          image: docker.io/kithnet/kith:v0.1.0
          imagePullPolicy: IfNotPresent
          command: [/kith-wireguard]
          args: [--config=/etc/kith/kith.yaml]
          env:
            - name: KITH_MEMORY_LIMIT
              valueFrom:
                resourceFieldRef: {containerName: wireguard, resource: limits.memory}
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
            # The folder, which a node without TUN has not, either: there the pod starts, too.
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
                      fieldRef:
                        fieldPath: metadata.namespace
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
        - name: netns
          hostPath: {path: /run/netns, type: DirectoryOrCreate}
        - name: sysctl
          hostPath: {path: /proc/sys/net, type: Directory}
        - name: tun
          hostPath: {path: /dev/net, type: DirectoryOrCreate}
