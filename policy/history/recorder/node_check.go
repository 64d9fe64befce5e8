package recorder

import (
	"time"
	"unique"

	"github.com/kithnet/kith/policy/history"
)

// nodeCheck compares the nodes that ran a namespace's pods since the last check with the nodes' reports.
type nodeCheck struct {
	nameHash, objectID uint32
	from, now          time.Time

	// The results. run lowers until to the progress of the slowest node that reports. A gap may end later than until.
	until         time.Time
	gaps          []history.Gap
	outdatedNodes []string
}

func (k *nodeCheck) run(c *coordinator, placed map[unique.Handle[string]]placement) {
	for node, at := range placed {
		if from, until := at.period(k.now); until.After(k.from) {
			k.checkNode(c, node.Value(), history.Later(from, k.from), until)
		}
	}
	// A node without a known placement also holds back until, if its report lists the namespace. It may have unstored
	// observations of pods that ended before this agent started.
	for node, p := range c.nodes {
		if stored, _, listed := p.latest.progress(k.nameHash); listed && !p.unresponsive && k.now.Sub(stored) < maxLag {
			if _, wasChecked := placed[unique.Make(node)]; !wasChecked {
				k.until = history.Earlier(k.until, stored)
			}
		}
	}
}

// checkNode checks a node that had pods of the namespace between from and until.
func (k *nodeCheck) checkNode(c *coordinator, node string, from, until time.Time) {
	var p nodeProgress
	if known := c.nodes[node]; known != nil {
		p = *known
	}
	stored, objectID, _ := p.latest.progress(k.nameHash)
	isReporting := k.now.Sub(p.latest.received) <= reportTimeout
	if objectID != 0 && objectID != k.objectID {
		if stored = k.from; isReporting {
			k.outdatedNodes = append(k.outdatedNodes, node)
		}
	}
	// The coordinator adds the gap for pods that ended before the node's agent restarted. A new agent records its own
	// gap only for the pods that are still running.
	started := time.UnixMilli(p.latest.Started)
	if until.Before(started) {
		storedBefore, _, _ := p.beforeRestart.progress(k.nameHash)
		k.addGap(node, history.Later(from, storedBefore), until)
	}
	isCatchingUp := isReporting && (k.now.Sub(stored) < maxLag || k.now.Sub(started).Abs() < maxLag)
	switch {
	case !stored.Before(until):
	case isCatchingUp, k.now.Before(c.graceUntil), !isReporting && k.now.Sub(c.collectingSince) <= reportTimeout:
		k.until = history.Earlier(k.until, history.Later(from, stored))
	default:
		k.addGap(node, history.Later(from, stored), until)
	}
}

func (k *nodeCheck) addGap(node string, from, until time.Time) {
	k.gaps = append(k.gaps, history.Gap{Node: node, Cause: history.CauseNotReporting, From: from, Until: until})
}
