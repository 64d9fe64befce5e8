// Package stream sends records from an agent to who asks for them, over HTTP on the agent's socket: an edge of package flow.
//
// Input: a flow.Query as JSON in the parameter query. Output: the records as JSON, one a line, until there are no more or, with
// Follow, until one of the two ends it.
//
// Invariants: a query with a word that this agent does not know is refused, not answered in part. Who reads slowly holds up its own
// records alone.
//
// Out of scope: which records there are.
package stream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"

	"github.com/kithnet/kith/policy/flow"
)

// Path is where the agent serves its records.
const Path = "/v1/flows"

// Source hands on what a query asks for. It returns an error before the first call of send, or send's own.
type Source func(ctx context.Context, q flow.Query, send func([]flow.Record) error) error

// Handler serves records.
func Handler(from Source) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var q flow.Query
		d := json.NewDecoder(strings.NewReader(r.URL.Query().Get("query")))
		d.DisallowUnknownFields()
		if err := d.Decode(&q); err != nil {
			http.Error(w, "read query: "+err.Error(), http.StatusBadRequest)
			return
		}
		w.Header().Set("Content-Type", "application/x-ndjson")
		flush := http.NewResponseController(w).Flush
		lines := json.NewEncoder(w)
		begun := false
		err := from(r.Context(), q, func(some []flow.Record) error {
			begun = true
			for _, record := range some {
				if err := lines.Encode(record); err != nil {
					return err
				}
			}
			return flush()
		})
		if err != nil && !begun { // else the other end has gone
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
}

// Read asks the agent behind a socket, and hands on each record. It ends when the agent does, or with ctx.
func Read(ctx context.Context, socket string, q flow.Query, do func(flow.Record) error) error {
	text, err := json.Marshal(q)
	if err != nil {
		return fmt.Errorf("write query: %w", err)
	}
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://agent"+Path+"?"+url.Values{"query": {string(text)}}.Encode(), nil)
	if err != nil {
		return err
	}
	answer, err := (&http.Client{Transport: transport}).Do(request)
	if err != nil {
		return fmt.Errorf("cannot reach the agent on this node: %w", err)
	}
	defer func() { _ = answer.Body.Close() }()
	if answer.StatusCode != http.StatusOK {
		line, _ := io.ReadAll(io.LimitReader(answer.Body, 1<<10))
		return fmt.Errorf("the agent on this node rejected the request: %s: %s", answer.Status, strings.TrimSpace(string(line)))
	}
	return Lines(answer.Body, do)
}

// Lines reads records from what a Handler has written.
func Lines(from io.Reader, do func(flow.Record) error) error {
	for lines := json.NewDecoder(from); ; {
		var r flow.Record
		switch err := lines.Decode(&r); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("read records: %w", err)
		}
		if err := do(r); err != nil {
			return err
		}
	}
}
