# A custom registry, node encryption and the traffic history: kubectl apply -k examples/install
# Set newTag to the tag that `make image-index` printed. values.yaml is the Helm equivalent. Unlike Helm, kustomize does not
# restart the agents when the configuration changes: kubectl -n kith-system rollout restart daemonset/kith
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../deploy
images:
  - name: ghcr.io/kithnet/kith
    newName: registry.example.com/kithnet/kith
    newTag: v0.10.0
patches:
  - patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata:
        name: kith
        namespace: kith-system
      data:
        kith.yaml: |
          encryptNodes: true
          flows:
            history: true
