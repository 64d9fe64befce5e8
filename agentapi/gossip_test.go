package agentapi

import (
	"encoding/json"
	"testing"
)

func TestGossipJSONHasOldAndNewCounterNames(t *testing.T) {
	const (
		oldNames  = `"strangers":3,"unheard":[{"cause":"c","count":4}]`
		newNames  = `"undecryptable":3,"dropped":[{"cause":"c","count":4}]`
		bothNames = newNames + "," + oldNames
	)
	for _, fields := range []string{oldNames, newNames, bothNames} {
		var g Gossip
		if err := json.Unmarshal([]byte("{"+fields+"}"), &g); err != nil {
			t.Fatal(err)
		}
		if got, err := json.Marshal(g); err != nil || string(got) != "{"+bothNames+"}" {
			t.Errorf("%s became %s: %v", fields, got, err)
		}
	}
}
