// Package upgrade tests installation, upgrade, rollback and uninstallation with real earlier builds of Kith.
//
// The earlier builds come from the Git history. The log shows the longest traffic gap of each rollout. By default the
// tests upgrade from the latest release's manifest. KITH_SCALE=full adds every release with one installer, the oldest
// and the latest release with all installers, and the oldest supported API server. It needs micromamba, because
// Helm and that server come from conda-forge.
//
// Checks of the rendered chart that need no API server are in deploy/test.
package upgrade
