package upgrade

// installersFor returns the installers with which a full run tests the release at the given index, oldest first. The
// oldest and the latest release get all installers. The releases between them take turns, so that each adds one case.
func installersFor(index, releases int) []string {
	all := []string{"manifest", "helm3", "helm4"}
	if index == 0 || index == releases-1 {
		return all
	}
	// The turns start with the manifest, because only the second release covers its extra step for a rollback to v0.1.0.
	return []string{all[(index-1)%len(all)]}
}
