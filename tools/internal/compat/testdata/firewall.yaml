apiVersion: kith.network/v1alpha1
kind: NodeFirewall
metadata: {name: all}
spec: {nodeSelector: {}}
