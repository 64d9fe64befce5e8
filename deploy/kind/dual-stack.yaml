# Like cluster.yaml, but dual-stack: pods and Services can have both IPv4 and IPv6 addresses.
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: kith-dual
networking:
  disableDefaultCNI: true
  ipFamily: dual
nodes:
- role: control-plane
- role: worker
- role: worker
