// Package adopt tests the release artifacts and the commands preflight, install, uninstall and migrate on real
// clusters.
//
// The tests have the build tag e2e and need root. Each starts its own cluster without a CNI plugin.
package adopt
