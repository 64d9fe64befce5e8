// Package respond writes the responses of the agent's HTTP API.
//
// Out of scope: their types (internal/agentapi).
package respond

import (
	"encoding/json"
	"log/slog"
	"net/http"
)

// JSON sends the response to a request of the CLI. It only logs a failure, because the client has then left.
func JSON(w http.ResponseWriter, response any, log *slog.Logger) {
	w.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(w).Encode(response); err != nil {
		log.Debug("failed to send response", "error", err)
	}
}
