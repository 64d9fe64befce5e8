package install

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/cluster"
)

// installerWithout returns an Installer for an empty cluster that accepts every write, except those of one resource.
func installerWithout(t *testing.T, resource string, out *strings.Builder) *Installer {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch {
		case strings.Contains(r.URL.Path, "/"+resource+"/"):
			w.WriteHeader(http.StatusForbidden)
		case r.Method == http.MethodPatch:
			fmt.Fprint(w, `{"apiVersion": "v1", "kind": "Applied"}`)
		case strings.HasSuffix(r.URL.Path, "/leases"):
			fmt.Fprint(w, `{}`)
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	t.Cleanup(server.Close)
	client, err := cluster.New(&rest.Config{Host: server.URL}, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return &Installer{Client: client, Out: out}
}

func TestOnlyFlowSchemaMayBeForbidden(t *testing.T) {
	for resource, optional := range map[string]bool{"flowschemas": true, "clusterroles": false} {
		var out strings.Builder
		i := installerWithout(t, resource, &out)
		for step, err := range map[string]error{
			"warning: skipped FlowSchema kith":    i.Install(t.Context(), Installation{}, Settings{}),
			"warning: FlowSchema kith may remain": i.deleteObjects(t.Context()),
		} {
			if (err == nil) != optional || strings.Contains(out.String(), step) != optional {
				t.Errorf("%s forbidden: got error %v and output %q; want success with %q: %t", resource, err, &out, step, optional)
			}
		}
	}
}
