package cli

import (
	"regexp"
	"runtime/debug"

	"github.com/kithnet/kith/cli/install"
)

// image is the release's container image, with its digest. `make release` sets it at link time.
var image string

// clientVersion returns the version set at link time, or else the module version that go install records.
func clientVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok && version == "development" && info.Main.Version != "" && info.Main.Version != "(devel)" {
		return info.Main.Version
	}
	return version
}

// releaseVersionPattern matches the versions for which an image is published. It excludes pseudo-versions and
// development tags.
var releaseVersionPattern = regexp.MustCompile(`^v\d+\.\d+\.\d+(-(alpha|beta|rc)\.\d+)?$`)

// releaseImage returns the container image of this CLI's release, or "" for a development build.
func releaseImage() string {
	if image == "" && releaseVersionPattern.MatchString(clientVersion()) {
		return install.Repository(install.ManifestImage()) + ":" + clientVersion()
	}
	return image
}
