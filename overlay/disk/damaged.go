package disk

import (
	"errors"
	"os"
	"regexp"
	"strconv"

	"github.com/kithnet/kith/internal/atomicfile"
)

var headerVersionPattern = regexp.MustCompile(`^kith [a-z.-]+ ([0-9]{1,9})\s`)

// SetAsideDamaged calls File.SetAside for each of this package's files whose content is invalid. The Load methods then
// treat those files as missing, so LoadSigner generates a new key.
func (d Dir) SetAsideDamaged() error {
	var errs []error
	for _, name := range []string{claimFile, cacheFile, presharedKeysFile, rotationRequestFile, apiServerFile} {
		if errors.Is(d.load(name, new(any)), errInvalidFile) {
			errs = append(errs, d.File(name).SetAside())
		}
	}
	if text, err := d.File(signerFile).Read(); err == nil {
		if _, valid := parseSigner(text); !valid {
			errs = append(errs, d.File(signerFile).SetAside())
		}
	}
	return errors.Join(errs...)
}

// EraseDamagedKeys empties the ".damaged" versions of keyFile and of this package's files that hold secret keys. No
// rotation would erase those keys. An emptied file keeps its modification time, which dates the damage.
func (d Dir) EraseDamagedKeys(keyFile string) error {
	var errs []error
	for _, name := range []string{signerFile, keyFile, presharedKeysFile, cacheFile} {
		file := d.File(name + atomicfile.DamagedSuffix)
		info, err := os.Lstat(file.String())
		if err != nil || info.Size() == 0 {
			continue
		}
		if err := file.Write(nil, info.ModTime()); err != nil {
			errs = append(errs, os.Remove(file.String())) // on a full disk, the report is lost instead
		}
	}
	return errors.Join(errs...)
}

// SetAside appends ".damaged" to the name of a file whose content is invalid. It leaves a file of a newer format in
// place, because such a file is not damaged.
func (f File) SetAside() error {
	text, err := f.Read()
	if err != nil {
		return err
	}
	if header := headerVersionPattern.FindSubmatch(text); header != nil {
		if version, _ := strconv.Atoi(string(header[1])); version > formatVersion {
			return nil
		}
	}
	return atomicfile.MarkDamaged(string(f))
}
