package agentapi

import "encoding/json"

// UnmarshalJSON accepts each counter under its current JSON name ("undecryptable", "dropped") or its original name
// ("strangers", "unheard"), and sets both fields. Some older agents send only one of the names.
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
