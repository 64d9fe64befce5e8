// Package release builds, publishes and installs the release artifacts. It rebuilds the programs in the build directory
// with another version, so it must not run beside other cluster tests.
package release
