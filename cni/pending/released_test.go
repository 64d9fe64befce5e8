package pending

import (
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/kithnet/kith/cni"
)

// TestFileFormatIsCompatibleWithReleases compares the current format with the file in testdata/v1, which the releases
// at commits 4c741f4, 81b3b15, 75ce8d8 and c242c0ec all wrote. Never regenerate that file.
func TestFileFormatIsCompatibleWithReleases(t *testing.T) {
	key, released, current := cni.Key{ContainerID: "abc", IfName: "eth0"}, Dir("testdata/v1"), Dir(t.TempDir())
	if got, err := released.List(); err != nil || !slices.Equal(got, []cni.Key{key}) {
		t.Errorf("got keys %v and error %v, want %v", got, err, key)
	}
	if err := current.Put(key); err != nil {
		t.Fatal(err)
	}
	want, errWant := os.ReadFile(released.path(key))
	got, errGot := os.ReadFile(current.path(key))
	if err := errors.Join(errWant, errGot); err != nil || string(got) != string(want) {
		t.Errorf("wrote %s, but released agents expect %s: %v", got, want, err)
	}
}
