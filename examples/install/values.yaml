# helm install kith deploy/helm/kith -n kith-system --create-namespace -f build/values.yaml -f examples/install/values.yaml
image:
  repository: registry.example.com/kithnet/kith
config:
  encryptNodes: true
  flows:
    history: true
