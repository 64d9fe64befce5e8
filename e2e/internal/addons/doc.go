// Package addons follows the guide to a cluster-wide default deny on a cluster with MetalLB, Traefik, Prometheus,
// node-exporter and metrics-server. The suggested policies must keep working when pods and the load balancer IP move.
// The policies by namespace must also suit pods that start later, such as a certificate's HTTP solver. The floor
// must isolate a namespace that is created later; package floor has those checks.
//
// The programs are unmodified. The manifests in testdata follow their charts in what policies can observe, but have no
// liveness probes, which fail on a busy machine.
package addons
