package flow

// ConntrackEntry is a connection in the conntrack table.
type ConntrackEntry struct {
	Connection
	Answered bool
	// Open is false for a TCP connection whose handshake is incomplete, or that both ends have closed.
	Open bool
}

// AddOpen stores the record of a connection that was found in the conntrack table, unless the ring has a record
// of it that names its pod.
func (r *Ring) AddOpen(x Record) {
	known := r.openConnections[x.connectionKey()]
	if known == nil || known.Source.Owner == nil && known.Destination.Owner == nil {
		r.Add(x)
	}
}
