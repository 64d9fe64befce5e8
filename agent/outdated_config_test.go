package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
)

func TestOutdatedConfigurationIsAnErrorUntilTheAgentRestarts(t *testing.T) {
	file, log := filepath.Join(t.TempDir(), "kith.yaml"), slog.New(slog.DiscardHandler)
	mount := func(text string) config.Config {
		t.Helper()
		cfg, err := config.Parse("kith.yaml", []byte(text))
		if err = errors.Join(err, os.WriteFile(file+".new", []byte(text), 0o600), os.Rename(file+".new", file)); err != nil {
			t.Fatal(err)
		}
		return cfg
	}
	const updated = "encryptNodes: true"
	want, running := mount(updated), mount("")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	var c configCheck
	if err := c.run(ctx, log, file, running, mount("# only a comment is new")); err != nil || len(c.problems()) > 0 {
		t.Fatalf("with an equal configuration, got %v and %v, want neither", err, c.problems())
	}
	done := make(chan error, 1)
	go func() { done <- c.run(ctx, log, file, running, want) }()
	select {
	case err := <-done:
		t.Fatalf("got %v before the file changed, want the agent to keep running", err)
	case <-time.After(100 * time.Millisecond):
	}
	mount(updated)
	if err, got := <-done, c.problems(); !errors.Is(err, errConfigUpdated) || len(got) != 1 || got[0].Severity != agentapi.SeverityError {
		t.Errorf("got %v and %v, want a restart and one error", err, got)
	}
}
