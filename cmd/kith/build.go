package main

import (
	"regexp"
	"runtime/debug"

	"github.com/kithnet/kith/cmd/kith/internal/install"
)

// image is set by make release, to the release's image with its digest.
var image string

// clientVersion returns the version that the linker has set, or else the module's, which go install records.
func clientVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok && version == "development" && info.Main.Version != "" && info.Main.Version != "(devel)" {
		return info.Main.Version
	}
	return version
}

// releaseVersion excludes pseudo-versions and the tags of development builds, for which no image is released.
var releaseVersion = regexp.MustCompile(`^v\d+\.\d+\.\d+(-(alpha|beta|rc)\.\d+)?$`)

// releaseImage is empty for a development build.
func releaseImage() string {
	if image == "" && releaseVersion.MatchString(clientVersion()) {
		return install.Repository(install.ManifestImage()) + ":" + clientVersion()
	}
	return image
}
