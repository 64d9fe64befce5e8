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
	"strconv"
	"strings"
	"time"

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
	mux.HandleFunc("GET /events", s.serveEvents)
	handleJSON(mux, "GET /inventory", func(r *http.Request) (any, error) {
		all, err := s.cluster.Inventory(r.Context())
		return struct {
			Inventory
			SupportsDryRun bool `json:"rehearses"` // the page hides dry runs and suggestions without it
		}{all, true}, err
	})
	handleJSON(mux, "GET /mesh", s.readMesh)
	handleJSON(mux, "GET /node", func(r *http.Request) (any, error) {
		return s.cluster.NodeReport(r.Context(), r.URL.Query().Get("name"))
	})
	handleJSON(mux, "GET /history", func(r *http.Request) (any, error) {
		return s.cluster.History(r.Context(), r.URL.Query().Get("namespace"))
	})
	handleJSON(mux, "GET /why", func(r *http.Request) (any, error) {
		return s.cluster.Trace(r.Context(), r.URL.Query().Get("from"), r.URL.Query().Get("to"))
	})
	handleJSON(mux, "GET /denied", func(r *http.Request) (any, error) {
		return s.cluster.Denied(r.Context(), r.URL.Query().Get("policy"))
	})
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
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(text) // fails only if the browser has disconnected
	})
}

// eventBatchInterval is the minimum time between two batches of entries. Together with maxBatchEntries, it limits the
// rate at which the page receives entries, so that it stays responsive during a flood of flows.
const eventBatchInterval = 200 * time.Millisecond

// serveEvents streams log entries as server-sent events. A browser that reconnects resumes at its Last-Event-ID.
func (s *Server) serveEvents(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	position, _ := strconv.ParseUint(r.Header.Get("Last-Event-ID"), 10, 64) // 0, the beginning, if the header is absent
	// entries before position until are the backlog, which is sent without pausing between batches
	known, until := position > 0, s.log.nextPosition()
	flush := http.NewResponseController(w).Flush
	for {
		batch, next, missed, more := s.log.readFrom(position)
		if missed > 0 && known {
			batch = append([]logEntry{{Record: flow.Record{
				Time: time.Now(), Lost: missed, LossCause: "the browser was disconnected or could not keep up",
			}}}, batch...)
		}
		known, position = true, next
		text, err := json.Marshal(batch)
		if err == nil {
			_, err = fmt.Fprintf(w, "id: %d\ndata: %s\n\n", position, text)
		}
		if err != nil || flush() != nil {
			return
		}
		if position < until {
			continue
		}
		select {
		case <-more:
		case <-r.Context().Done():
			return
		}
		time.Sleep(eventBatchInterval)
	}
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
