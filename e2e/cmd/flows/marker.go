package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"

	"github.com/kithnet/kith/e2e/internal/cleartext/marker"
)

// runMarkerClient runs a client of package marker on a JSON list of paths.
func runMarkerClient(client func(io.Writer, []marker.Path) error, pathsJSON string) error {
	var paths []marker.Path
	if err := json.Unmarshal([]byte(pathsJSON), &paths); err != nil {
		return fmt.Errorf("read the paths: %w", err)
	}
	return client(os.Stdout, paths)
}
