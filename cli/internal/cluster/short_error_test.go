package cluster

import (
	"errors"
	"net/url"
	"os"
	"testing"
)

func TestErrorKeepsOnlyTheHostOfAURL(t *testing.T) {
	err := WithoutURLs(&url.Error{Op: "Post", URL: "https://10.0.0.3:10250/exec/kith-system/kith-x/agent?command=%2Fkith", Err: os.ErrDeadlineExceeded})
	if want := "10.0.0.3:10250: i/o timeout"; err.Error() != want || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %q, want %q with its cause", err, want)
	}
}
