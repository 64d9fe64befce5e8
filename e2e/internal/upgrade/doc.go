// Package upgrade tests installation, upgrade, rollback and uninstallation with real earlier builds of Kith.
//
// Input: the Git history, and Helm and the oldest supported API server from conda-forge, which the tests install with
// micromamba. Output: test results, and the longest traffic gap of each rollout in the log. TestUpgrade runs one scenario by
// default, and every combination of release and installer with KITH_UPGRADES=all.
//
// Out of scope: checks of the rendered chart that need no API server (deploy/test).
package upgrade
