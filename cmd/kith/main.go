// Command kith installs, inspects, tests and troubleshoots Kith in a cluster. Installed in the PATH as kubectl-kith, it
// also runs as `kubectl kith`.
package main

import "github.com/kithnet/kith/cli"

// The linker sets these variables in release builds.
var version, image string

func main() { cli.Main(cli.Build{Version: version, Image: image}) }
