# A kind cluster without a CNI, ready for Kith. `make kind` does the equivalent of:
#
#   kind create cluster --config deploy/kind/cluster.yaml
#   make image
#   kind load image-archive build/kith-image.tar --name kith
#   kubectl apply -f build/kith.yaml
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: kith
networking:
  disableDefaultCNI: true
nodes:
- role: control-plane
- role: worker
- role: worker
