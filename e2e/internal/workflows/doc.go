// Package workflows checks the GitHub workflows with actionlint, and runs the manual's recipes for pull requests. The
// tools come from conda-forge.
package workflows
