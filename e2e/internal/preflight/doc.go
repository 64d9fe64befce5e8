// Package preflight tests kith preflight on clusters with obstacles, without access to kubelets, and behind NAT.
package preflight
