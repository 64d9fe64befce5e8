// Package sysdump serves GET agentapi.InventoryPath, which returns the node's network state as text files for
// troubleshooting (kith sysdump). It reads the kernel's state through netlink and /proc, and runs additional Sources
// from the caller.
//
// Invariants:
//   - It changes nothing and runs no programs.
//   - No source reads a private key, a preshared key or a gossip key.
//   - Only one inventory is collected at a time, with limits on duration and size.
//   - A failing source does not affect the others.
//
// Out of scope: API objects, logs, and collecting from all nodes (see cli/sysdump).
package sysdump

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

	"github.com/kithnet/kith/internal/agentapi"
)

const (
	// partTimeout and maxPartBytes limit the time and size of each part (one file of the inventory). maxTotalBytes
	// limits all parts together, and is below the client's limit on response size.
	partTimeout   = 5 * time.Second
	maxPartBytes  = 4 << 20
	maxTotalBytes = 12 << 20
)

// Source writes one file of the inventory.
type Source struct {
	File  string
	Write func(context.Context, io.Writer) error
}

// JSON returns a Source that writes the result of read as indented JSON.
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

// Handler returns a handler that responds with the kernel's state and the output of the additional sources.
func Handler(log *slog.Logger, more ...Source) http.Handler {
	all, semaphore := append(kernelSources(), more...), make(chan struct{}, 1)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case semaphore <- struct{}{}:
			defer func() { <-semaphore }()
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
	left := maxTotalBytes
	for _, s := range all {
		part := s.collectPart(ctx, min(left, maxPartBytes))
		left -= len(part.Text)
		out.Files = append(out.Files, part)
	}
	return out
}

func (s Source) collectPart(ctx context.Context, size int) agentapi.InventoryFile {
	ctx, cancel := context.WithTimeout(ctx, partTimeout)
	defer cancel()
	text := limitedBuilder{bytesLeft: size}
	err := s.Write(ctx, &text)
	part := agentapi.InventoryFile{Name: s.File, Text: text.String()}
	switch {
	case errors.Is(err, errPartTooLarge) || text.truncated:
		part.MissingReason = fmt.Sprintf("everything after the first %d KiB", size>>10)
	case err != nil:
		part.MissingReason = err.Error()
	}
	return part
}

var errPartTooLarge = errors.New("size limit of this part reached")

// limitedBuilder is a strings.Builder that truncates its input at a size limit.
type limitedBuilder struct {
	strings.Builder
	bytesLeft int
	truncated bool
}

func (b *limitedBuilder) Write(p []byte) (int, error) {
	if len(p) > b.bytesLeft {
		b.truncated = true
		p = p[:b.bytesLeft]
	}
	b.bytesLeft -= len(p)
	n, _ := b.Builder.Write(p)
	if b.truncated {
		return n, errPartTooLarge
	}
	return n, nil
}

// WriteString overrides the embedded method, which would bypass the limit in Write.
func (b *limitedBuilder) WriteString(s string) (int, error) { return b.Write([]byte(s)) }
