// Package upgrade tests installation, upgrade, rollback and uninstallation with real earlier builds of Kith.
//
// The earlier builds come from the Git history. Helm and the oldest supported API server come from conda-forge, and the
// tests install them with micromamba. The log shows the longest traffic gap of each rollout.
// TestUpgradeKeepsConnectionsAndPolicies runs one scenario by default, and every combination of release and installer
// with KITH_UPGRADES=all.
//
// Checks of the rendered chart that need no API server are in deploy/test.
package upgrade
