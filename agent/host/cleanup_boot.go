package host

import (
	"io/fs"
	"path/filepath"

	"github.com/kithnet/kith/agent/bootrules"
	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/cni/bootload"
)

// findBootFiles returns the files of boot protection. The cleanup removes them even if it keeps the node's state,
// because every boot would load the rules again.
func (t *taskRunner) findBootFiles(r installrecord.Record) []string {
	paths := findByName(t.hostPath(installrecord.Dir), bootrules.PersistentFiles()...)
	for _, dir := range r.RunDirs {
		paths = append(paths, findByName(t.hostPath(dir), bootrules.BootCoverageFile, bootload.AttemptFile)...)
	}
	link, unit := t.hostPath(bootrules.UnitLink), t.hostPath(bootrules.UnitPath)
	if hasFileType(link, fs.ModeSymlink) {
		paths = append(paths, link)
	}
	return append(paths, findByName(filepath.Dir(unit), filepath.Base(unit))...)
}
