// Package input reads the files that users pass to the CLI.
//
// Input: a file or a stream, in UTF-8 or UTF-16. Output: UTF-8 text with Unix line endings, or flow records. Invariant:
// a regular file above its size limit is refused before it is read, and a stream as soon as it passes the limit.
//
// Out of scope: parsing manifests (cli/manifest).
package input

import (
	"fmt"
	"io"
	"os"
	"regexp"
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
	text, err := io.ReadAll(newTextReader(name, from, limit))
	if err != nil {
		return nil, err
	}
	return text, nil
}

var ciphertext = regexp.MustCompile(`^(\x00GITCRYPT|\$ANSIBLE_VAULT|age-encryption\.org|-----BEGIN (AGE|PGP))`)

// IsCiphertext reports whether git-crypt, Ansible Vault, age or PGP has encrypted a file.
func IsCiphertext(data []byte) bool { return ciphertext.Match(data) }
