package cluster

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	authenticationv1 "k8s.io/api/authentication/v1"
	"k8s.io/client-go/rest"
)

func TestImpersonationIsVerified(t *testing.T) {
	for _, tt := range []struct {
		name string
		// groups maps the requested groups to the groups that the server reports. If it returns nil, the server refuses
		// the request.
		groups func(requested []string) []string
		want   string
	}{
		{"API server", func(requested []string) []string { return append(requested, "admins") }, "<nil>"},
		{"proxy that drops the headers", func([]string) []string { return []string{"admins"} }, "did not receive the impersonation"},
		{"proxy that refuses", refuseImpersonation("admins"), "may not impersonate"},
		{"proxy that refuses, but grants the group", refuseImpersonation("rescue"), "<nil>"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var review authenticationv1.SelfSubjectReview
			review.Status.UserInfo = authenticationv1.UserInfo{Username: "ada", Groups: tt.groups(r.Header.Values("Impersonate-Group"))}
			if review.Status.UserInfo.Groups == nil {
				http.Error(w, "may not impersonate", http.StatusForbidden)
				return
			}
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(review)
		}))
		client, err := New(&rest.Config{Host: server.URL}, 0)
		if err == nil {
			_, err = client.ImpersonateWithGroup(t.Context(), "rescue")
		}
		if server.Close(); !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%s: got %v, want %s", tt.name, err, tt.want)
		}
	}
}

func refuseImpersonation(ownGroup string) func([]string) []string {
	return func(requested []string) []string {
		if len(requested) > 0 {
			return nil
		}
		return []string{ownGroup}
	}
}
