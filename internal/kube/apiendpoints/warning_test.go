package apiendpoints

import (
	"strings"
	"testing"

	"k8s.io/client-go/rest"
)

func TestOnlyTheWarningAboutEndpointsIsSilenced(t *testing.T) {
	var out strings.Builder
	f := WarningFilter{Next: rest.NewWarningWriter(&out, rest.WarningWriterOptions{})}
	f.HandleWarningHeader(299, "-", "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice")
	f.HandleWarningHeader(299, "-", "v1 ComponentStatus is deprecated in v1.19+")
	if got, want := out.String(), "Warning: v1 ComponentStatus is deprecated in v1.19+\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
