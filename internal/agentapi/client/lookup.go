package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"

	"github.com/kithnet/kith/internal/agentapi"
)

// Lookup makes the agent resolve a domain name from the network namespace of a local pod or of the node.
func Lookup(ctx context.Context, socket string, l agentapi.Lookup) (result agentapi.LookupResult, err error) {
	text, err := json.Marshal(l)
	if err != nil {
		return result, fmt.Errorf("encode the lookup of %s: %w", l.Name, err)
	}
	err = callJSON(ctx, socket, http.MethodPost, agentapi.LookupPath+"?lookup="+url.QueryEscape(string(text)), &result)
	return result, err
}
