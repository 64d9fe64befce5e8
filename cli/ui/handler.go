package ui

import (
	"cmp"
	"crypto/subtle"
	"embed"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
)

//go:embed page
var pageFiles embed.FS

// contentSecurityPolicy allows the page to load resources only from this server.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// maxManifestBytes is the maximum size of the policy manifests that the page may send for a dry run.
const maxManifestBytes = 1 << 20

// Handler returns the handler for the page and its API. It rejects requests that are cross-origin or lack the access
// token.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /", serveAsset)
	handleJSON(mux, "GET /view", s.readView)
	handleJSON(mux, "GET /inventory", func(r *http.Request) (any, error) {
		inventory, err := s.cluster.Inventory(r.Context())
		if err == nil {
			s.inventory.Store(&inventory)
		}
		return inventory, err
	})
	handleJSON(mux, "GET /mesh", s.readMesh)
	handleJSON(mux, "GET /node", func(r *http.Request) (any, error) {
		return s.cluster.NodeReport(r.Context(), r.URL.Query().Get("name"))
	})
	handleJSON(mux, "GET /why", s.explain)
	handleJSON(mux, "GET /suggest", func(r *http.Request) (any, error) {
		return s.cluster.Suggest(r.Context(), r.URL.Query().Get("workload"), flow.Direction(r.URL.Query().Get("end")))
	})
	handleJSON(mux, "POST /rehearse", func(r *http.Request) (any, error) {
		manifests, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, maxManifestBytes))
		if err != nil {
			return nil, fmt.Errorf("read policies: %w", err)
		}
		return s.cluster.DryRun(r.Context(), string(manifests))
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("X-Frame-Options", "DENY")
		h.Set("Referrer-Policy", "no-referrer") // the URL contains the access token
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Embedder-Policy", "require-corp")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Cache-Control", "no-store")
		if reason := crossOriginReason(r); reason != "" {
			http.Error(w, reason, http.StatusForbidden)
			return
		}
		token, _, slash := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
		if subtle.ConstantTimeCompare([]byte(token), []byte(s.token)) != 1 || !slash {
			http.Error(w, "missing or invalid access token: open the full URL that kith ui printed", http.StatusForbidden)
			return
		}
		http.StripPrefix("/"+token, mux).ServeHTTP(w, r)
	})
}

// crossOriginReason explains why a request cannot have come from the page itself or the user's address bar. It returns
// "" if the request is acceptable.
func crossOriginReason(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		host = r.Host
	}
	// Prevent DNS rebinding: an attacker's domain can resolve to 127.0.0.1, but the Host header then has that domain.
	if host != "127.0.0.1" && host != "localhost" {
		return "the UI is served only on 127.0.0.1"
	}
	if origin := r.Header.Get("Origin"); origin != "" && origin != "http://"+r.Host {
		return "cross-origin requests are not allowed"
	}
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" && site != "none" {
		return "links from other sites are not allowed: paste the URL into the address bar"
	}
	return ""
}

// contentType returns the MIME type of a file of the page. It avoids package mime, whose results depend on the host's
// configuration.
func contentType(name string) string {
	switch path.Ext(name) {
	case ".html":
		return "text/html; charset=utf-8"
	case ".js":
		return "text/javascript; charset=utf-8"
	case ".css":
		return "text/css; charset=utf-8"
	case ".svg":
		return "image/svg+xml"
	}
	return "text/plain; charset=utf-8"
}

func serveAsset(w http.ResponseWriter, r *http.Request) {
	name := cmp.Or(strings.TrimPrefix(r.URL.Path, "/"), "index.html")
	text, err := fs.ReadFile(pageFiles, path.Join("page", name))
	if err != nil {
		http.Error(w, "file not found", http.StatusNotFound)
		return
	}
	w.Header().Set("Content-Type", contentType(name))
	_, _ = w.Write(text) // fails only if the browser has disconnected
}

// handleJSON registers a handler that serves the result of fetch as JSON. An error is served as plain text with status
// 502.
func handleJSON(mux *http.ServeMux, pattern string, fetch func(*http.Request) (any, error)) {
	mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		v, err := fetch(r)
		var text []byte
		if err == nil {
			text, err = json.Marshal(v)
		}
		if err != nil {
			http.Error(w, cluster.WithoutURLs(err).Error(), http.StatusBadGateway)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(text) // fails only if the browser has disconnected
	})
}

// readMesh summarizes all reports if any is a summary, as a slow agent's may be. The page shows only one of the forms.
func (s *Server) readMesh(r *http.Request) (any, error) {
	mesh, err := s.cluster.Mesh(r.Context())
	hasSummary := slices.ContainsFunc(mesh.Nodes, func(n Node) bool { return n.Report != nil && n.Report.Summary != nil })
	mesh.Nodes = slices.Clone(mesh.Nodes)
	for i, n := range mesh.Nodes {
		if hasSummary && n.Report != nil {
			mesh.Nodes[i].Report = new(n.Report.Summarize())
		}
	}
	return mesh, err
}
