// Package tenants tests what an application team can do with access to one namespace: name the API server and domains
// in NetworkPolicies, read denials and the traffic history, and preview policies.
//
// The tests have the build tag e2e and need root. They run one after another on one cluster.
package tenants
