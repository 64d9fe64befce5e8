// Package inventory answers what a node holds, as text for a person who looks for a mistake: GET agentapi.InventoryPath.
//
// Input: the kernel, by netlink and /proc, and what else sources write. Output: an agentapi.Inventory. Invariants: nothing is
// changed and no program is run; no source reads a private key, a preshared key or a gossip key; one inventory is made at a time,
// in a bounded time and of a bounded size, and a source that fails takes nothing from the others.
//
// Out of scope: what the API server knows, logs, and who asks all nodes (cmd/kith).
package inventory

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/kithnet/kith/agentapi"
)

const (
	// partTime and partSize bound a part. All parts together stay below what a client reads.
	partTime = 5 * time.Second
	partSize = 4 << 20
	allSize  = 12 << 20
)

// Source writes one part.
type Source struct {
	File  string
	Write func(context.Context, io.Writer) error
}

// JSON is a source of a value that is read.
func JSON[T any](file string, read func(context.Context) (T, error)) Source {
	return Source{file, func(ctx context.Context, w io.Writer) error {
		value, err := read(ctx)
		if err != nil {
			return err
		}
		e := json.NewEncoder(w)
		e.SetIndent("", "  ")
		return e.Encode(value)
	}}
}

// Handler answers with what the kernel has, and with what more sources write.
func Handler(log *slog.Logger, more ...Source) http.Handler {
	all, one := append(kernel(), more...), make(chan struct{}, 1)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case one <- struct{}{}:
			defer func() { <-one }()
		case <-r.Context().Done():
			return
		}
		w.Header().Set("Content-Type", "application/json")
		if err := json.NewEncoder(w).Encode(collect(r.Context(), all)); err != nil {
			log.Debug("failed to send the inventory response", "error", err)
		}
	})
}

func collect(ctx context.Context, all []Source) (out agentapi.Inventory) {
	left := allSize
	for _, s := range all {
		part := s.part(ctx, min(left, partSize))
		left -= len(part.Text)
		out.Parts = append(out.Parts, part)
	}
	return out
}

func (s Source) part(ctx context.Context, size int) agentapi.Part {
	ctx, cancel := context.WithTimeout(ctx, partTime)
	defer cancel()
	text := bounded{left: size}
	err := s.Write(ctx, &text)
	part := agentapi.Part{File: s.File, Text: text.String()}
	switch {
	case errors.Is(err, errFull) || text.cut:
		part.Missing = fmt.Sprintf("everything after the first %d KiB", size>>10)
	case err != nil:
		part.Missing = err.Error()
	}
	return part
}

var errFull = errors.New("size limit of this part reached")

// bounded takes text up to a size.
type bounded struct {
	strings.Builder
	left int
	cut  bool
}

func (b *bounded) Write(p []byte) (int, error) {
	if len(p) > b.left {
		b.cut = true
		p = p[:b.left]
	}
	b.left -= len(p)
	n, _ := b.Builder.Write(p)
	if b.cut {
		return n, errFull
	}
	return n, nil
}

// WriteString keeps io.WriteString from going by Write.
func (b *bounded) WriteString(s string) (int, error) { return b.Write([]byte(s)) }
