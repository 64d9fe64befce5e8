package meshscale

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestAgentIsSettledOnlyIfNothingIsMissing(t *testing.T) {
	const settled = `{"ready": true, "keys": {"generation": 1, "settled": 1},
		"members": [{"node": "a", "state": "alive"}, {"node": "b", "state": "alive"}], "ways": [{"node": "b"}],
		"peers": [{"node": "b", "lane": 1, "presharedKey": "agreed", "lastHandshake": "2026-01-01T00:00:00Z"}]}`
	check := func(text string) error {
		var s status
		if err := json.Unmarshal([]byte(text), &s); err != nil {
			t.Fatal(err)
		}
		return s.checkSettled(2, 1)
	}
	if err := check(settled); err != nil {
		t.Errorf("got %v, want a settled agent", err)
	}
	for from, to := range map[string]string{
		`true`: `false`, `"settled": 1`: `"settled": 0`, `"alive"`: `"dead"`, `"lane": 1`: `"lane": 0`, `"agreed"`: `"pending"`,
		`"lastHandshake"`: `"other"`, `"peers"`: `"other"`, `{"node": "b"}`: `{"silentSince": "2026-01-01T00:00:00Z"}`,
	} {
		if check(strings.Replace(settled, from, to, 1)) == nil {
			t.Errorf("with %s instead of %s: got a settled agent, want an error", to, from)
		}
	}
}
