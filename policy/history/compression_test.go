package history

import (
	"errors"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestFormat2FixtureHasTheContentOfFormat1(t *testing.T) {
	want, err := Decode(readFixture(t))
	if err != nil {
		t.Fatal(err)
	}
	want.Compressed = true
	data, err := os.ReadFile("testdata/format-2.json")
	if err != nil {
		t.Fatal(err)
	}
	got, err := Decode(data)
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and the error %v, want %+v", got, err, want)
	}
	if !merge(got, History{}, testTime()).Compressed {
		t.Error("a small history returned to format 1, which the admission policy refuses")
	}
}

func TestDenialsAloneDoNotChangeTheFormat(t *testing.T) {
	h := randomHistory(rand.New(rand.NewPCG(1, 0)), 3000, 0)
	if !merge(h, History{}, testTime()).Compressed {
		t.Error("a large history has format 1")
	}
	h.Entries = slices.DeleteFunc(h.Entries, func(e Entry) bool { return e.Verdict == Allowed })
	if merge(h, History{}, testTime()).Compressed {
		t.Error("a history with only denials has format 2")
	}
}

func TestContentThatExpandsBeyondTheLimitIsRefused(t *testing.T) {
	h := History{Since: testTime(), Compressed: true, Namespaces: map[string]Namespace{strings.Repeat("a", 2*MaxBytes): {}}}
	if _, err := Decode(encode(t, h)); !errors.Is(err, ErrMalformed) {
		t.Errorf("got %v, want %v", err, ErrMalformed)
	}
}
