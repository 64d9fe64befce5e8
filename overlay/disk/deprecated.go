package disk

import (
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// Deprecated: Use overlay.Cache.
type Memory = overlay.Cache

// Deprecated: Use claim.Own.
type Own = claim.Own

// Deprecated: Use LoadCache.
func (f Folder) LoadMemory() (Memory, error) {
	m, err := f.LoadCache()
	for i := range m.Nodes {
		m.Nodes[i].PodCIDRs = m.Nodes[i].Requested // callers of LoadMemory expect spec.podCIDRs in this field
	}
	return m, err
}

// Deprecated: Use SaveCache.
func (f Folder) SaveMemory(m Memory) error { return f.SaveCache(m) }
