// Package workflows checks the GitHub workflows with actionlint, which comes from conda-forge.
package workflows
