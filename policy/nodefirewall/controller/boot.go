package controller

// Failure returns why the node cannot apply a firewall that is in use, or "". Such a node is not ready.
func (c *Controller) Failure() string {
	s, _ := c.state()
	if s.err != nil && c.inUse(s) {
		return "the node firewall is not loaded: " + s.err.Error()
	}
	if err := c.ForbiddenError(); err != nil && !s.known && c.inUse(s) {
		return "the node firewall is not loaded: " + err.Error()
	}
	return ""
}

// inUse reports whether a NodeFirewall selects the node. While the NodeFirewalls are unknown, it reports whether an
// earlier agent left a table, or WasInUse is true.
func (c *Controller) inUse(s state) bool {
	if s.known {
		return len(s.selected) > 0
	}
	return s.hasTable || c.WasInUse != nil && c.WasInUse()
}

// BootScript returns the rules for the next boot, whether a NodeFirewall selects the node, and whether both are known.
func (c *Controller) BootScript() (script string, inUse, known bool) {
	s, _ := c.state()
	inUse = c.inUse(s)
	unreadableButUnused := !inUse && c.ForbiddenError() != nil
	return s.bootScript, inUse, s.known || unreadableButUnused
}
