package kube

// ClusterGroup is the API group of ClusterNetworkPolicies.
const ClusterGroup = "policy.networking.k8s.io"

// ClusterVersions returns the supported API versions of ClusterNetworkPolicy, newest first. They have the same schema.
func ClusterVersions() []string { return []string{"v1beta1", "v1alpha2"} }
