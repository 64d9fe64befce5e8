package cli

import (
	"cmp"
	"regexp"
	"runtime/debug"

	"github.com/kithnet/kith/cli/install"
)

// Build holds the values that the linker sets in a release. Both are empty after go install.
type Build struct {
	Version string
	Image   string // with its digest
}

// clientVersion returns the version set at link time, or else the module version that go install records.
func (b Build) clientVersion() string {
	version := cmp.Or(b.Version, "development")
	if info, ok := debug.ReadBuildInfo(); ok && version == "development" && info.Main.Version != "" && info.Main.Version != "(devel)" {
		return info.Main.Version
	}
	return version
}

// releaseVersionPattern matches the versions for which an image is published. It excludes pseudo-versions and
// development tags.
var releaseVersionPattern = regexp.MustCompile(`^v\d+\.\d+\.\d+(-(alpha|beta|rc)\.\d+)?$`)

// releaseImage returns the container image of this CLI's release, or "" for a development build.
func (b Build) releaseImage() string {
	if b.Image == "" && releaseVersionPattern.MatchString(b.clientVersion()) {
		return install.Repository(install.ManifestImage()) + ":" + b.clientVersion()
	}
	return b.Image
}
