package node

import (
	"fmt"
	"net/http"
)

// ServeExternalHost runs an HTTP server for a host outside the cluster. It responds with the client's address.
func ServeExternalHost(address string) error {
	return http.ListenAndServe(address, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.RemoteAddr)
	}))
}
