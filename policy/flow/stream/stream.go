// Package stream sends flow records from an agent to a client, over HTTP on the agent's Unix socket.
//
// The request has a JSON flow.Query in the URL parameter "query". The response has one JSON record per line. With
// Follow, it continues until either side closes the connection.
//
// Invariants:
//   - A query with an unknown field is rejected rather than partly applied.
//   - A slow client delays only its own stream.
package stream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/kithnet/kith/internal/agentapi/client"
	"github.com/kithnet/kith/policy/flow"
)

// Path is the URL path at which the agent serves flow records.
const Path = "/v1/flows"

// Source passes the records that match q to send. It may return its own error only before the first call to send. After
// the first call, it may return only an error that send returned.
type Source func(ctx context.Context, q flow.Query, send func([]flow.Record) error) error

// Handler returns an HTTP handler that streams the records of a Source.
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
		started := false
		err := from(r.Context(), q, func(records []flow.Record) error {
			started = true
			for _, record := range records {
				if err := lines.Encode(record); err != nil {
					return err
				}
			}
			return flush()
		})
		if err != nil && !started { // after the first send, an error means that the client has disconnected
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
}

// Read sends q to the agent on the given Unix socket, and calls do for each record. It returns when the stream ends or
// ctx is canceled.
func Read(ctx context.Context, socket string, q flow.Query, do func(flow.Record) error) error {
	text, err := json.Marshal(q)
	if err != nil {
		return fmt.Errorf("write query: %w", err)
	}
	resp, err := client.Do(ctx, socket, http.MethodGet, Path+"?"+url.Values{"query": {string(text)}}.Encode())
	if err != nil {
		return fmt.Errorf("cannot reach the agent on this node: %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		line, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
		return fmt.Errorf("the agent on this node rejected the request: %s: %s", resp.Status, strings.TrimSpace(string(line)))
	}
	return DecodeLines(resp.Body, do)
}

// DecodeLines decodes newline-delimited JSON records, as Handler writes them, and calls do for each.
func DecodeLines(from io.Reader, do func(flow.Record) error) error {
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
