package agentapi

import (
	"encoding/json"
	"testing"
)

func TestGossipCountersHaveBothNames(t *testing.T) {
	const (
		former  = `"strangers":3,"unheard":[{"cause":"c","count":4}]`
		current = `"undecryptable":3,"dropped":[{"cause":"c","count":4}]`
		both    = current + "," + former
	)
	for _, fields := range []string{former, current, both} {
		var g Gossip
		if err := json.Unmarshal([]byte("{"+fields+"}"), &g); err != nil {
			t.Fatal(err)
		}
		if got, err := json.Marshal(g); err != nil || string(got) != "{"+both+"}" {
			t.Errorf("%s became %s: %v", fields, got, err)
		}
	}
}
