package atomicfile

import (
	"os"
	"time"
)

// DamagedSuffix ends the name of a damaged file that is kept for inspection.
const DamagedSuffix = ".damaged"

// MarkDamaged appends DamagedSuffix to the name of a damaged file, which replaces an earlier damaged file of that name.
// The file's modification time becomes the time of the call. MarkDamaged copies no data, so it works on a full disk.
func MarkDamaged(path string) error {
	if err := os.Chtimes(path, time.Time{}, time.Now()); err != nil {
		return err
	}
	return os.Rename(path, path+DamagedSuffix)
}
