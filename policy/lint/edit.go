package lint

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"path"
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/podlabels"
	"github.com/kithnet/kith/policy"
)

// Edit is an operation of a JSON Patch (RFC 6902) on a policy, or the creation of the policy in Value.
type Edit struct {
	Location
	Op    string `json:"op"`
	Path  string `json:"path,omitempty"`
	Value any    `json:"value"`
	// IsolatedBy is set for Create. It is a policy that already isolates the pods. The new policy isolates them too, so
	// it must be applied only where that policy is.
	IsolatedBy *Object `json:"isolatedBy,omitempty"`
	// Directory, for Create, is such a place. For another operation it is the overlay that needs the edit as a patch,
	// because other overlays share the policy's file.
	Directory string `json:"directory,omitempty"`
	// Field is the changed field or list, in the notation of messages.
	Field string `json:"-"`
	// source is the manifest of the changed policy.
	source position
	// replacementAdvice, if set, is the advice that replaces the edit, because the edit would admit too much.
	replacementAdvice string
}

// position is a line of a file. The overlays of one base make several objects from the manifest at one position.
type position struct {
	file string
	line int
}

func (l Location) position() position { return position{l.File, l.Line} }

// isSame reports whether two edits make the same change to one place in the source files.
func (e Edit) isSame(other Edit) bool {
	return e.File == other.File && e.Line == other.Line && reflect.DeepEqual(e.Value, other.Value)
}

// The operations of an Edit. Add appends to a list, so that it does not move the targets of other edits.
const (
	Add     = "add"
	Replace = "replace"
	Create  = "create"
)

// fields is a part of a manifest.
type fields = map[string]any

func (l *linter) edit(p policy.Policy, op, field string, value any) Edit {
	pointer := "/" + strings.NewReplacer(".", "/", "[", "/", "]", "").Replace(field)
	if op == Add {
		pointer += "/-"
	}
	e := Edit{Location: l.locate(p, field), Op: op, Path: pointer, Value: value, Field: field, source: l.locate(p, "").position()}
	dir := l.PolicyDirectories[p.Key()]
	if isOverlay := dir != path.Dir(e.File) && path.Base(dir) != "templates"; isOverlay {
		e.Directory = dir // Merger removes it if all overlays need the edit
	}
	e.replacementAdvice = l.adviceForOpenRule(p, e)
	return e
}

// assumeFixed makes later checks treat the traffic of the given rules as allowed for the pods that p selects.
func (l *linter) assumeFixed(p policy.Policy, d policy.Direction, rules ...policy.Rule) {
	if p.Tier == policy.NetworkPolicy {
		l.fixes.add(withRules(p, d, rules))
	}
}

// assumeNewRule is like assumeFixed, but only for the peers that the rule certainly matches.
func (l *linter) assumeNewRule(p policy.Policy, d policy.Direction, rule policy.Rule) {
	l.newRules.add(withRules(p, d, policy.Rules{rule}))
}

func withRules(p policy.Policy, d policy.Direction, rules policy.Rules) policy.Policy {
	p.Ingress, p.Egress = &rules, nil
	if d == policy.Egress {
		p.Ingress, p.Egress = nil, &rules
	}
	return p
}

// editToAllow returns an edit that allows a denied side. It changes a policy only if that policy selects no other
// workload, or if a rule evidently lacks UDP.
func (l *linter) editToAllow(s connectionSide) Edit {
	if r, found := l.ruleWithoutUDP(s); found && !r.isForAnyone() {
		return l.addPort(r, s.port)
	}
	for _, p := range s.isolating() {
		isForOneWorkload := !p.Subject.Empty() && len(l.selectedPods(p)) <= 1
		isForUnlabeledPods := p.Subject.Empty() && len(s.subject.Labels) == 0
		isDedicated := isForOneWorkload || isForUnlabeledPods
		if !isDedicated || len(rulesOf(p, s.direction)) == 0 {
			continue
		}
		for r := range eachRule(p) {
			if l.hasOutdatedPort(r, s) {
				return l.addPort(r, s.port)
			}
		}
		return l.addRule(p, s, s.port)
	}
	return l.addRule(policy.Policy{Namespace: s.subject.Namespace, Subject: l.shortLabels(s.subject).AsSelector()}, s, s.port)
}

func (l *linter) addPort(r rule, port policy.Port) Edit {
	l.assumeFixed(r.policy, r.direction, r.onPort(port))
	return l.edit(r.policy, Add, r.field+".ports", portFields(port))
}

// hasUnknownPort reports whether an edit for the side would have to open all ports.
func (s connectionSide) hasUnknownPort() bool {
	return s.port.Name == "" && s.port.First != s.port.Last
}

func (p pod) isWholeNamespace() bool {
	return p.isSynthetic() && p.Namespace != "" && len(p.Labels) == 0
}

// hasOutdatedPort reports whether r admits the side's client, but only on ports that the server does not declare.
func (l *linter) hasOutdatedPort(r rule, s connectionSide) bool {
	if s.direction != policy.Ingress || r.direction != policy.Ingress || s.subject.isSynthetic() || !l.listensOn(s.subject, s.port) {
		return false
	}
	isForOneClient := len(r.Peers) == 1 && requiresLabels(r.Peers[0])
	isForAnyone := r.AllPeers || len(filter(r.Peers, isSpecific)) < len(r.Peers)
	if isForAnyone || s.peer.Namespace != "" && !isForOneClient {
		return false // the rule would open the port to other clients too
	}
	isServed := func(port policy.Port) bool { return l.listensOn(s.subject, port) }
	return !slices.ContainsFunc(portsOf(r.Rule), isServed) && s.mayBeAllowedBy(withRules(r.policy, r.direction, policy.Rules{r.onPort(s.port)}))
}

// addRule returns an edit that allows the side's peer for all pods that p selects. If p has no list of rules to append
// to, the edit creates a policy.
func (l *linter) addRule(p policy.Policy, s connectionSide, ports ...policy.Port) Edit {
	peers, peerList := l.peersFor(s.peer, p.Namespace)
	if peers == nil {
		// Later checks assume a rule for the API server, which also matches an unknown client, but no pod. An outside
		// host with unknown IPs may match any such rule, so each of those hosts needs its own finding.
		if s.peer.host == nil || s.peer.isUnknownAPIServer() {
			l.assumeNewRule(p, s.direction, policy.Rule{Peers: []policy.Peer{{APIServer: true}}, Ports: ports})
		}
		return Edit{Location: Location{Object: Object{"NetworkPolicy", p.Namespace, p.Name}}, replacementAdvice: s.adviceForUnknownPeer()}
	}
	model, text := policy.Rule{Peers: peers, Ports: ports}, fields{peersField(s.direction): peerList}
	var portList []fields
	for _, port := range ports {
		portList = append(portList, portFields(port))
	}
	text["ports"] = portList
	if len(rulesOf(p, s.direction)) > 0 {
		l.assumeNewRule(p, s.direction, model)
		return l.edit(p, Add, "spec."+s.direction.String(), text)
	}
	subject, exact := exactLabels(p.Subject)
	if !exact {
		subject = l.shortLabels(s.subject)
	}
	p.Subject = subject.AsSelector()
	l.assumeNewRule(p, s.direction, model)
	spec := fields{"podSelector": selectorFields(subject), "policyTypes": []string{policyType(s.direction)}, s.direction.String(): []fields{text}}
	// The checksum keeps the policies of different findings from replacing each other.
	name := fmt.Sprintf("allow-%s-%s-%06x", peersField(s.direction), cmp.Or(s.peer.endpoint().Name, s.peer.Namespace, "outside"), crc32.ChecksumIEEE(fmt.Append(nil, spec))>>8)
	e := Edit{Location: Location{Object: Object{"NetworkPolicy", p.Namespace, name}}, Op: Create, Value: fields{
		"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": fields{"namespace": p.Namespace, "name": name}, "spec": spec,
	}}
	if isolating := s.isolating(); len(isolating) > 0 {
		cause := widestPolicy(isolating)
		at := l.locate(cause, "")
		e.IsolatedBy, e.Directory = &at.Object, l.PolicyDirectories[cause.Key()]
		if l.PolicyDirectories == nil && path.Ext(at.File) != "" { // a pipe or a cluster has no directory
			e.Directory = path.Dir(at.File)
		}
	}
	return e
}

// widestPolicy returns the policy whose pod selector has the fewest requirements.
func widestPolicy(policies []policy.Policy) policy.Policy {
	return slices.MinFunc(policies, func(a, b policy.Policy) int {
		return cmp.Compare(len(requirements(a.Subject)), len(requirements(b.Subject)))
	})
}

// peersFor returns the peers that match p in a rule of the given namespace, and their manifests. It returns none if p
// could be anywhere.
func (l *linter) peersFor(p pod, namespace string) (peers []policy.Peer, texts []fields) {
	cidrs := slices.Clone(p.sourceRanges)
	if p.host != nil {
		for _, ip := range p.host.ips {
			cidrs = append(cidrs, netip.PrefixFrom(ip, ip.BitLen()))
		}
	}
	for _, cidr := range cidrs {
		peers = append(peers, policy.Peer{Block: &policy.IPBlock{CIDR: cidr}})
		texts = append(texts, fields{"ipBlock": fields{"cidr": cidr.String()}})
	}
	if p.Namespace == "" {
		return peers, texts
	}
	pods, name := l.shortLabels(p), labels.Set{identity.NameLabel: p.Namespace}
	text := fields{}
	if p.Namespace != namespace {
		text["namespaceSelector"] = selectorFields(name)
	}
	if len(pods) > 0 || len(text) == 0 {
		text["podSelector"] = selectorFields(pods)
	}
	return []policy.Peer{{Namespaces: name.AsSelector(), Pods: pods.AsSelector()}}, []fields{text}
}

// advice returns what the user should add to a new rule for this pod, or "".
func (p pod) advice() string {
	switch {
	case p.sourceRanges != nil:
		return "if the load balancer is a proxy, admit its own IPs instead"
	case p.Namespace != "" && len(p.Labels) == 0:
		return "narrow the fix if you know the labels, because it applies to all pods of " + p.String()
	}
	return ""
}

// shortLabels returns the labels by which a rule should select a pod. It prefers those that outlast an upgrade.
func (l *linter) shortLabels(p pod) labels.Set {
	if p.isSynthetic() {
		return p.Labels
	}
	all := labels.Set(identity.WorkloadLabels(p.Labels))
	if name := p.workload.Object.Name; len(all) == 0 && p.Labels[podlabels.UnprefixedJobName] == name {
		return labels.Set{podlabels.UnprefixedJobName: name}
	}
	short := maps.Clone(all)
	maps.DeleteFunc(short, func(key, _ string) bool {
		return !slices.Contains([]string{"app", "k8s-app", "name", "instance", "component"}, strings.TrimPrefix(key, "app.kubernetes.io/"))
	})
	count := func(set labels.Set) int {
		return len(l.selectedPods(policy.Policy{Namespace: p.Namespace, Subject: set.AsSelector()}))
	}
	if len(short) == 0 || len(short) == len(all) || count(short) > count(all) {
		return all
	}
	return short
}

// lacksLabels reports whether a workload has no label that its next pod will have too.
func (l *linter) lacksLabels(p pod) bool { return !p.isSynthetic() && len(l.shortLabels(p)) == 0 }

func selectorFields(set labels.Set) fields {
	if len(set) == 0 {
		return fields{}
	}
	return fields{"matchLabels": set}
}

func portFields(port policy.Port) fields {
	text := fields{"protocol": port.Protocol.String()}
	switch {
	case port.Name != "":
		text["port"] = port.Name
	case port.First == port.Last:
		text["port"] = port.First
	case port.First > 0:
		text["port"], text["endPort"] = port.First, port.Last
	}
	return text
}

func peersField(d policy.Direction) string {
	return [...]string{policy.Ingress: "from", policy.Egress: "to"}[d]
}

func policyType(d policy.Direction) string {
	return [...]string{policy.Ingress: "Ingress", policy.Egress: "Egress"}[d]
}
