package install

// formerRepository is an earlier default, which a stored DaemonSet may still name. No release is pushed to it.
const formerRepository = "docker.io/kithnet/kith"

// UpgradesTo reports whether the image of a CLI's release replaces the installed image by default. It does if both are
// in the same repository, or if the cluster uses the former default repository and the release is in the current one.
// release is "" for a development build, which replaces no image.
func UpgradesTo(installed, release string) bool {
	from, to := Repository(installed), Repository(release)
	return release != "" && (from == to || from == formerRepository && to == Repository(ManifestImage()))
}
