apiVersion: kith.network/v1alpha1
kind: NodeFirewall
metadata: {name: all}
spec:
  nodeSelector: {}
  management:
    from:
    - ${ADMIN_CIDR}
    - 192.0.2.0/33
