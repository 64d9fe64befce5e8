package disk

import "testing"

// TestRotationRequestKeepsItsFormat checks the exact bytes of version 1 of the file, which every later release must be
// able to read.
func TestRotationRequestKeepsItsFormat(t *testing.T) {
	const stored = "kith rotation-request 1 087264bedf692c94b3884c805b55e2b6f379902885b232c6ffa9ab158d9f1510\n" +
		`{"generation":7}`
	f := Dir(t.TempDir())
	if got, err := f.LoadRotationRequest(); got != 0 || err != nil {
		t.Errorf("without a file: got generation %d and error %v, want 0 and none", got, err)
	}
	if err := f.SaveRotationRequest(7); err != nil {
		t.Fatal(err)
	}
	if got, err := f.File(rotationRequestFile).Read(); string(got) != stored || err != nil {
		t.Errorf("got file %q and error %v, want %q", got, err, stored)
	}
	if got, err := f.LoadRotationRequest(); got != 7 || err != nil {
		t.Errorf("got generation %d and error %v, want 7", got, err)
	}
}
