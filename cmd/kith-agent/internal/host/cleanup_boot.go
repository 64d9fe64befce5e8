package host

import (
	"github.com/kithnet/kith/cmd/kith-agent/internal/bootrules"
	"github.com/kithnet/kith/cmd/kith-agent/internal/installrecord"
)

// findBootFiles returns the files of boot protection. The cleanup removes them even if it keeps the node's state,
// because every boot would load the rules again.
func (t *taskRunner) findBootFiles(r installrecord.Record) []string {
	paths := findByName(t.hostPath(installrecord.Dir), bootrules.PersistentFiles()...)
	for _, dir := range r.RunDirs {
		paths = append(paths, findByName(t.hostPath(dir), bootrules.CoverageFile)...)
	}
	return paths
}
