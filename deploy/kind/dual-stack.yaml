# Like cluster.yaml, but dual-stack: pods and Services can have both IPv4 and IPv6 addresses.
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: kith-dual
networking:
  disableDefaultCNI: true
  ipFamily: dual
  podSubnet: 192.168.0.0/16,fd00:192:168::/56
  serviceSubnet: 10.96.0.0/16,fd00:10:96::/112
nodes:
- role: control-plane
- role: worker
- role: worker
