package repository

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
)

func TestArchiveThatContainsCRLFBytesIsReadWhole(t *testing.T) {
	const text = "kind: NetworkPolicy\r\nspec: {}\r\n"
	var packed bytes.Buffer
	zipped, _ := gzip.NewWriterLevel(&packed, gzip.NoCompression) // the level is valid
	archive := tar.NewWriter(zipped)
	file := filepath.Join(t.TempDir(), "db-1.0.0.tgz")
	err := archive.AddFS(fstest.MapFS{"db/templates/policy.yaml": {Data: []byte(text)}})
	if err := errors.Join(err, archive.Close(), zipped.Close(), os.WriteFile(file, packed.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	var got string
	for _, template := range readPackedTemplates(file) {
		got += string(template.text)
	}
	if got != text {
		t.Errorf("got the templates %q, want %q", got, text)
	}
}
