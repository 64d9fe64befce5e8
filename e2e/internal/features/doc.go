// Package features gives each optional feature one short test, and CI runs most of those on a real cluster. Failures,
// races and other topologies are in the packages named after the features, which make test-full runs.
package features
