package history

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The names of the object in the Kubernetes API. Each namespace has at most one, named ObjectName.
const (
	Group      = "kith.network"
	Version    = "v1alpha1"
	ObjectKind = "TrafficHistory"
	Resource   = "traffichistories"
	ObjectName = "kith"
)

// formatVersion is the newest version of the stored format. An older agent drops the fields that it does not know, so
// a new field or cause needs a new version unless readers can do without it.
//
// Version 2 has higher limits, and compresses the content. Only a history that exceeds version 1's limits uses it.
const formatVersion = 2

// Errors that Decode wraps.
var (
	ErrNewerFormat = errors.New("the traffic history was written by a newer version of Kith")
	ErrMalformed   = errors.New("the traffic history is malformed")
)

// Path returns the API path of a namespace's object.
func Path(namespace string) string { return CollectionPath(namespace) + "/" + ObjectName }

// CollectionPath returns the API path for listing and creating objects in a namespace, or in all if it is empty.
func CollectionPath(namespace string) string {
	if namespace == "" {
		return "/apis/" + Group + "/" + Version + "/" + Resource
	}
	return "/apis/" + Group + "/" + Version + "/namespaces/" + namespace + "/" + Resource
}

// storedObject is the JSON form of a History.
type storedObject struct {
	APIVersion    string          `json:"apiVersion"`
	Kind          string          `json:"kind"`
	Metadata      json.RawMessage `json:"metadata"`
	FormatVersion int             `json:"formatVersion"`
	Since         time.Time       `json:"since"`
	CompleteUntil time.Time       `json:"completeUntil,omitzero"`
	NextCheck     time.Time       `json:"nextCheck,omitzero"`
	Gaps          []Gap           `json:"gaps,omitempty"`
	storedContent
	Compressed []byte `json:"compressed,omitempty"` // replaces storedContent in version 2
}

// storedContent has the connections. Its entries refer to Endpoints by name, to store labels only once.
type storedContent struct {
	Entries    []storedEntry        `json:"entries,omitempty"`
	Endpoints  map[string]Endpoint  `json:"endpoints,omitempty"`
	Namespaces map[string]Namespace `json:"namespaces,omitempty"`
}

type storedEntry struct {
	SubjectName string `json:"subject"`
	PeerName    string `json:"peer"`
	Entry
}

// Encode returns h as the JSON of an API object with the given metadata.
func Encode(h History, metadata json.RawMessage) ([]byte, error) {
	o := storedObject{
		APIVersion: Group + "/" + Version, Kind: ObjectKind, Metadata: metadata, FormatVersion: 1,
		Since: h.Since, CompleteUntil: h.CompleteUntil, NextCheck: h.NextCheck, Gaps: h.Gaps,
		storedContent: storedContent{Endpoints: map[string]Endpoint{}, Namespaces: h.Namespaces},
	}
	nameByKey, variants := map[string]string{}, map[string]int{}
	nameOf := func(e Endpoint) string {
		key := e.Key()
		if nameByKey[key] == "" {
			name := e.String()
			if variants[name]++; variants[name] > 1 {
				name += "#" + strconv.Itoa(variants[name])
			}
			nameByKey[key], o.Endpoints[name] = name, e
		}
		return nameByKey[key]
	}
	for _, e := range h.Entries {
		o.Entries = append(o.Entries, storedEntry{nameOf(e.Subject), nameOf(e.Peer), e})
	}
	if h.Compressed {
		compressed, err := compress(o.storedContent)
		if err != nil {
			return nil, err
		}
		o.FormatVersion, o.storedContent, o.Compressed = 2, storedContent{}, compressed
	}
	return json.Marshal(o)
}

// Decode parses the JSON of an API object. All text in the result is printable ASCII without spaces, so it is safe to
// print although any node may have written it.
func Decode(object []byte) (History, error) {
	var header struct {
		FormatVersion int `json:"formatVersion"`
	}
	if json.Unmarshal(object, &header) == nil && header.FormatVersion > formatVersion {
		return History{}, fmt.Errorf("%w (format %d, supported %d)", ErrNewerFormat, header.FormatVersion, formatVersion)
	}
	var o storedObject
	err := json.Unmarshal(object, &o)
	if err == nil && o.FormatVersion == 2 {
		o.storedContent, err = decompress(o.Compressed)
	}
	if err != nil {
		return History{}, fmt.Errorf("%w: %q", ErrMalformed, err.Error())
	}
	if o.FormatVersion < 1 || o.Since.IsZero() || len(o.Entries) > MaxEntries || len(o.Gaps) > MaxGaps {
		return History{}, fmt.Errorf("%w: formatVersion or since is missing, or there are too many entries or gaps", ErrMalformed)
	}
	h := History{Since: o.Since, CompleteUntil: o.CompleteUntil, NextCheck: o.NextCheck, Gaps: o.Gaps, Namespaces: o.Namespaces, Compressed: o.FormatVersion == 2}
	for i, stored := range o.Entries {
		e := stored.Entry
		e.Subject, e.Peer = o.Endpoints[stored.SubjectName], o.Endpoints[stored.PeerName]
		if !e.Valid() {
			return History{}, fmt.Errorf("%w: entries[%d] is invalid", ErrMalformed, i)
		}
		h.Entries = append(h.Entries, e)
	}
	for i, g := range h.Gaps {
		if g.Cause.description() == "" || !isPrintableASCII(g.Node) || g.From.IsZero() || g.Until.Before(g.From) {
			return History{}, fmt.Errorf("%w: gaps[%d] is invalid", ErrMalformed, i)
		}
	}
	for name, n := range h.Namespaces {
		if !isPrintableASCII(name) || !areLabelsPrintable(n.Labels) {
			return History{}, fmt.Errorf("%w: namespace %q is invalid", ErrMalformed, name)
		}
	}
	return h, nil
}

// Valid reports whether Decode accepts the entry.
func (e Entry) Valid() bool {
	isVerdict := func(v Verdict) bool { return v == Allowed || v == Denied }
	return e.Subject.Kind == KindWorkload && e.Subject.valid() && e.Peer.valid() &&
		(e.Direction == Egress || e.Direction == Ingress) && isVerdict(e.Verdict) && (e.Audit == "" || isVerdict(e.Audit)) &&
		e.Protocol != "" && isPrintableASCII(e.Protocol) && isPrintableASCII(e.PortNames...) && isPrintableASCII(e.Services...) &&
		isPrintableASCII(e.OtherDomains...) && e.NodePort.Addr().Zone()+e.ViaNode.Zone() == "" &&
		areValidCIDRs(e.PeerCIDRs) && areValidClientDays(e.ClientsByDay) &&
		!e.FirstSeen.IsZero() && !e.LastSeen.Before(e.FirstSeen)
}

func (e Endpoint) valid() bool {
	return slices.Contains([]Kind{KindWorkload, KindNode, KindAPIServer, KindDomain, KindExternal, KindUnknown}, e.Kind) &&
		(e.Kind == KindWorkload) == (e.Namespace != "") && !strings.Contains(e.Namespace+e.Name, "#") &&
		isPrintableASCII(e.Name, e.Namespace) && isPrintableASCII(e.OmittedLabels...) && isPrintableASCII(e.Aliases...) && areLabelsPrintable(e.Labels)
}

func areValidCIDRs(all []netip.Prefix) bool {
	return len(all) <= MaxPeerCIDRs && !slices.ContainsFunc(all, func(p netip.Prefix) bool { return !p.IsValid() || p != p.Masked() })
}

func areLabelsPrintable(labels map[string]string) bool {
	for key, value := range labels {
		if !isPrintableASCII(key, value) {
			return false
		}
	}
	return true
}

// isPrintableASCII reports whether all texts consist of printable ASCII characters other than the space.
func isPrintableASCII(texts ...string) bool {
	return !slices.ContainsFunc(texts, func(s string) bool {
		return strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' })
	})
}
