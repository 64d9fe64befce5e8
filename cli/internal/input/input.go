// Package input reads the files that users pass to the CLI.
//
// Input: a file or a stream, in UTF-8 or UTF-16. Output: UTF-8 text with Unix line endings, or flow records. Invariant:
// a regular file above its size limit is refused before it is read, and a stream as soon as it passes the limit.
//
// Out of scope: parsing manifests (cli/manifest).
package input

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"regexp"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Limit is a maximum size in bytes.
type Limit int64

// The size limits.
const (
	MaxManifests Limit = 256 << 20 // limits one file or stream, or the total of the manifests in a git revision
	// limits one YAML or JSON document; each item of a List from kubectl counts as a document
	MaxDocument     Limit = 32 << 20
	MaxFlows        Limit = 512 << 20
	MaxExpectations Limit = 32 << 20
)

// Check returns an error if the named input is too large.
func (l Limit) Check(name string, size int64) error {
	if size > int64(l) {
		return fmt.Errorf("%s has %d MiB, which exceeds the limit of %d MiB", name, (size-1)>>20+1, l>>20)
	}
	return nil
}

// ReadFile returns the text of a file.
func ReadFile(name string, limit Limit) ([]byte, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	return Read(name, file, limit)
}

// Read returns the text of a stream. Errors refer to it by name.
func Read(name string, from io.Reader, limit Limit) ([]byte, error) {
	if file, ok := from.(*os.File); ok {
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() {
			if err := limit.Check(name, info.Size()); err != nil {
				return nil, err
			}
		}
	}
	data, err := io.ReadAll(io.LimitReader(from, int64(limit)+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("%s: %w", name, err)
	case len(data) > int(limit):
		return nil, fmt.Errorf("%s exceeds the limit of %d MiB", name, limit>>20)
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil || bytes.HasSuffix(text, []byte("\ufffd")) { // the decoder replaces an incomplete character
		return nil, fmt.Errorf("%s ends in an incomplete character: check that the file is whole, and save it as UTF-8", name)
	}
	return normalizeLineBreaks(text), nil
}

// normalizeLineBreaks replaces CRLF with LF. It also removes a byte order mark at the start of a line, because
// concatenated files have one at the start of each part.
func normalizeLineBreaks(data []byte) []byte {
	for _, lineBreak := range []string{"\r\n", "\n\ufeff"} {
		if bytes.Contains(data, []byte(lineBreak)) {
			data = bytes.ReplaceAll(data, []byte(lineBreak), []byte("\n"))
		}
	}
	return data
}

var ciphertext = regexp.MustCompile(`^(\x00GITCRYPT|\$ANSIBLE_VAULT|age-encryption\.org|-----BEGIN (AGE|PGP))`)

// IsCiphertext reports whether git-crypt, Ansible Vault, age or PGP has encrypted a file.
func IsCiphertext(data []byte) bool { return ciphertext.Match(data) }
