// Package upgrade tests installation, upgrade, rollback and uninstallation with the latest release of Kith.
//
// The release is built from the Git history. The log shows the longest traffic gap of each rollout. By default the tests
// upgrade from the release's manifest. KITH_SCALE=full adds Helm, the rollbacks and the oldest supported API server. It
// needs micromamba, because Helm and that server come from conda-forge.
//
// Checks of the rendered chart that need no API server are in deploy/test.
package upgrade
