package agentapi

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Each agent publishes a summary of its Report in a Lease that has the name and the namespace of its pod.
const (
	// StatusAnnotation is the Lease annotation that contains the result of Report.Publication.
	StatusAnnotation = "kith.network/status"
	// StatusRequestAnnotation asks the agent to publish now. The agent removes the annotation when it publishes.
	StatusRequestAnnotation = "kith.network/status-requested"
	// StatusLeaseLabel is on each of these Leases, with the value "true".
	StatusLeaseLabel = "kith.network/agent-status"
)

// maxPublicationBytes limits the size of StatusAnnotation.
const maxPublicationBytes = 32 << 10

const (
	// publicationVersion changes only if a reader of the previous version would misread the data. New fields do not
	// change it.
	publicationVersion = 1
	maxPublishedText   = 1024
)

type publication struct {
	Version int    `json:"version"`
	Report  Report `json:"report"`
}

// Publication returns the summarized report in its stored format, in at most maxPublicationBytes. To fit, it shortens
// long texts and omits problems, warnings first, and then sets Summary.Truncated. It always omits GuardDrops and
// SelfCheck.Recent.
func (r Report) Publication() (string, error) {
	r = r.Summarize()
	r.Summary = new(*r.Summary)
	r.Problems, r.GuardDrops = nil, nil
	r.SelfCheck.Recent = nil
	r = r.withTexts(func(text string) string {
		if len(text) > maxPublishedText {
			return strings.ToValidUTF8(text[:maxPublishedText], "") + "..."
		}
		return text
	})
	slices.SortStableFunc(r.Diagnostics, func(a, b Problem) int { return cmp.Compare(a.Severity, b.Severity) })
	for {
		text, err := json.Marshal(publication{publicationVersion, r})
		if err != nil || len(text) <= maxPublicationBytes {
			return string(text), err
		}
		r.Summary.Truncated = true
		switch {
		case len(r.Audit.Windows) > MaxSummaryPeers:
			r.Audit.Windows = r.Audit.Windows[:len(r.Audit.Windows)/2]
		case len(r.EgressGateways) > MaxSummaryPeers:
			r.EgressGateways = r.EgressGateways[:len(r.EgressGateways)/2]
		case r.NodeFirewall != nil && len(r.NodeFirewall.EnforcedNames)+len(r.NodeFirewall.AuditedNames) > MaxSummaryPeers:
			f := *r.NodeFirewall
			f.EnforcedNames, f.AuditedNames = f.EnforcedNames[:(len(f.EnforcedNames)+1)/2], f.AuditedNames[:(len(f.AuditedNames)+1)/2]
			r.NodeFirewall = &f
		case len(r.Diagnostics) > 1:
			r.Diagnostics = r.Diagnostics[:len(r.Diagnostics)*3/4]
		case len(r.Members)+len(r.Peers)+len(r.TunnelPaths)+len(r.RejectedClaims)+len(r.Audit.Windows) > 0:
			r.Members, r.Peers = nil, nil
			r.TunnelPaths, r.RejectedClaims = nil, nil
			r.Gossip.Dropped = nil
			r.Audit.Windows = nil
		default:
			return "", fmt.Errorf("the status has %d bytes, but the limit is %d", len(text), maxPublicationBytes)
		}
	}
}

// withTexts returns a copy of r in which edit has been applied to each free-form text.
func (r Report) withTexts(edit func(string) string) Report {
	r.Reasons, r.Diagnostics = slices.Clone(r.Reasons), slices.Clone(r.Diagnostics)
	for i, reason := range r.Reasons {
		r.Reasons[i] = edit(reason)
	}
	for i := range r.Diagnostics {
		p := &r.Diagnostics[i]
		for _, text := range []*string{&p.Object, &p.Subject, &p.Detail, &p.Effect, &p.Remedy} {
			*text = edit(*text)
		}
	}
	r.Apply.Error = edit(r.Apply.Error)
	return r
}

// ParsePublication parses the result of Report.Publication. The texts in the report come from a node, and may contain
// any character.
func ParsePublication(text string) (Report, error) {
	if len(text) > maxPublicationBytes {
		return Report{}, fmt.Errorf("it has %d bytes, but the limit is %d", len(text), maxPublicationBytes)
	}
	var header struct{ Version int }
	if err := json.Unmarshal([]byte(text), &header); err != nil {
		return Report{}, err
	}
	if header.Version != publicationVersion {
		return Report{}, fmt.Errorf("it has format version %d, but this CLI reads version %d: use the CLI of the agents' release", header.Version, publicationVersion)
	}
	var p publication
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return Report{}, err
	}
	if p.Report.Summary == nil {
		return Report{}, errors.New("it has no summary")
	}
	p.Report.Problems = ProblemTexts(p.Report.Diagnostics)
	return p.Report, nil
}
