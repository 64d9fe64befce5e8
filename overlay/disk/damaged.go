package disk

import (
	"errors"
	"regexp"
	"strconv"

	"github.com/kithnet/kith/internal/atomicfile"
)

var headerVersionPattern = regexp.MustCompile(`^kith [a-z.-]+ ([0-9]{1,9})\s`)

// SetAsideDamaged calls File.SetAside for each of this package's files whose content is invalid. The Load methods then
// treat those files as missing, so LoadSigner generates a new key.
func (f Folder) SetAsideDamaged() error {
	var errs []error
	for _, name := range []string{claimFile, cacheFile, presharedKeysFile, rotationRequestFile, apiServerFile} {
		if errors.Is(f.load(name, new(any)), ErrRefused) {
			errs = append(errs, f.File(name).SetAside())
		}
	}
	if text, err := f.File(signerFile).Read(); err == nil {
		if _, valid := parseSigner(text); !valid {
			errs = append(errs, f.File(signerFile).SetAside())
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
	return atomicfile.SetAside(string(f))
}
