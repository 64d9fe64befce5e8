package probe

import "time"

// responseLength returns the length of a response. An agent that has not synced adds one byte to the header. The path
// still counts as working. An agent whose last write of the rules failed
// counts as not synced.
func (p *Prober) responseLength() int {
	if p.IsSynced != nil && !p.IsSynced() {
		return headerLength + 1
	}
	return headerLength
}

func (p *Prober) recordSynced(node string) {
	now := time.Now()
	if now.After(p.syncedUntil[node]) && p.OnSynced != nil {
		p.OnSynced()
	}
	p.syncedUntil[node] = now.Add(p.syncedLifetime)
}

// Synced returns the nodes whose agents have just confirmed, through the tunnel, that their rules follow the cluster.
func (p *Prober) Synced() map[string]bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, synced := time.Now(), map[string]bool{}
	for node, until := range p.syncedUntil {
		if !now.After(until) {
			synced[node] = true
		}
	}
	return synced
}
