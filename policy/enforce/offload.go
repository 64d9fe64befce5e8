package enforce

import "time"

const (
	// quietFor is how long the rules must have stayed as they are before open connections pass them by: each write takes that back.
	quietFor = time.Second
	// quietAtMost is the longest that quietFor grows to.
	quietAtMost = time.Minute
	// worthIt is by how much connections must be offloaded longer than it was waited for that, or the next wait is twice as long: to
	// offload a connection, and to end that, costs as much as several packets.
	worthIt = 10
	// offloadAgain is when it is tried again, such as for an interface that was gone a moment ago.
	offloadAgain = time.Minute
)

// offloading is since when open connections pass the rules by, and how they come to it.
type offloading struct {
	since  time.Time // zero: they do not
	wait   time.Duration
	begin  <-chan time.Time
	failed string // why they do not, as the log has it
}

// offloadSoon has open connections pass the rules by, once these have been the same for a while after a write.
func (e *Enforcer) offloadSoon() {
	if e.options.Offload == nil {
		return
	}
	o := &e.offloading
	if !o.since.IsZero() && time.Since(o.since) < worthIt*o.wait {
		o.wait = min(2*o.wait, quietAtMost)
	} else if !o.since.IsZero() {
		o.wait = quietFor
	}
	o.wait, o.since = max(o.wait, quietFor), time.Time{}
	o.begin = time.After(o.wait)
}

// offload has the open connections of pods pass the rules by, but of those whose packets the kernel must see one by one.
func (e *Enforcer) offload() {
	o := &e.offloading
	o.begin = nil
	if e.unknown {
		o.begin = time.After(o.wait) // the next write comes first
		return
	}
	err := e.options.Offload(e.compiler.Steady())
	if err == nil {
		o.since, o.failed = time.Now(), ""
		return
	}
	if o.failed != err.Error() {
		o.failed = err.Error()
		e.log.Info("failed to offload connections; every packet is evaluated", "error", err)
	}
	o.begin = time.After(offloadAgain)
}
