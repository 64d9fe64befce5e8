apiVersion: kith.network/v1alpha1
kind: EgressGateway
metadata: {name: out}
spec: {subject: {namespaces: {}}, destinations: [198.51.100.0/24], nodes: [n1], addresses: [192.0.2.10]}
