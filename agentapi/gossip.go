package agentapi

import "encoding/json"

// UnmarshalJSON accepts the counters under either of their names and fills in both: some older agents send only one.
func (g *Gossip) UnmarshalJSON(data []byte) error {
	type plain Gossip
	if err := json.Unmarshal(data, (*plain)(g)); err != nil {
		return err
	}
	g.Undecryptable = max(g.Undecryptable, g.Strangers)
	if g.Dropped == nil {
		g.Dropped = g.Unheard
	}
	g.Strangers, g.Unheard = g.Undecryptable, g.Dropped
	return nil
}
