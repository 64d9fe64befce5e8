package diffcmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/labelindex"
	"github.com/kithnet/kith/policy/matrix"
)

// changedService is a port of a Service that forwards to another port or to other pods after the change.
type changedService struct {
	Name          string `json:"name"`
	Port          uint16 `json:"port"`
	OldTargetPort uint16 `json:"oldTargetPort"`
	OldPod        string `json:"oldPod"`
}

// forwardedPort is a port of a Service in one version of the cluster.
type forwardedPort struct {
	names.ServicePort
	service names.ServiceSpec
	cluster policy.Cluster
	pods    labelindex.Pods // indexes into cluster.Pods
}

// compareServices adds to r the clients whose verdict changes because a Service forwards to another port or to other
// pods. Policies apply after DNAT, so that can happen although no verdict between two pods changes.
func (r *DiffReport) compareServices(before, after manifest.Manifests) {
	oldServices, newServices := proxiedServices(before), proxiedServices(after)
	oldPods, newPods := indexPods(before.Cluster), indexPods(after.Cluster)
	for _, name := range slices.Sorted(maps.Keys(newServices)) {
		was, now := oldServices[name], newServices[name]
		for _, ports := range pairPorts(was.Ports, now.Ports) {
			r.compareServicePort(name, forwardedPort{ports[0], was, before.Cluster, oldPods}, forwardedPort{ports[1], now, after.Cluster, newPods})
		}
	}
}

func indexPods(c policy.Cluster) labelindex.Pods {
	x := labelindex.Pods{}
	for i, p := range c.Pods {
		x.Add(i, p.Namespace, p.Labels)
	}
	return x
}

// proxiedServices returns the Services whose ports a proxy translates, by namespace/name.
func proxiedServices(m manifest.Manifests) map[string]names.ServiceSpec {
	all := map[string]names.ServiceSpec{}
	for _, s := range m.Catalog.Services {
		if !s.Headless && s.ExternalName == "" {
			all[phrase.OneLine(s.Namespace+"/"+s.Name)] = s
		}
	}
	return all
}

// pairPorts returns both versions of a Service's ports. If as many ports were removed as added, it takes them for
// renumbered ports, and pairs them in order.
func pairPorts(before, after []names.ServicePort) (pairs [][2]names.ServicePort) {
	removed := slices.Clone(before)
	var added []names.ServicePort
	for _, p := range after {
		i := slices.IndexFunc(removed, func(q names.ServicePort) bool { return q.Number == p.Number && q.Protocol == p.Protocol })
		if i < 0 {
			added = append(added, p)
			continue
		}
		pairs = append(pairs, [2]names.ServicePort{removed[i], p})
		removed = slices.Delete(removed, i, i+1)
	}
	if len(added) == len(removed) {
		for i, p := range added {
			pairs = append(pairs, [2]names.ServicePort{removed[i], p})
		}
	}
	return pairs
}

func (r *DiffReport) compareServicePort(name string, before, after forwardedPort) {
	what := fmt.Sprintf("the new target of port %d of Service %s", after.Number, name)
	sameSelector := maps.Equal(before.service.Selector, after.service.Selector)
	oldBackends, newBackends := before.backends(), after.backends()
	if len(oldBackends) == 0 || len(newBackends) == 0 {
		if !sameSelector || before.Target != after.Target {
			r.omissions = append(r.omissions, what+", because one version has no pod with that port on the pod network")
		}
		return
	}
	compared := map[string]bool{}
	for _, now := range newBackends {
		samePod := slices.IndexFunc(oldBackends, func(b diff.Backend) bool { return b.Pod.Key() == now.Pod.Key() })
		was := oldBackends[max(samePod, 0)]
		isRedirected := was.Port != now.Port || was.Protocol != now.Protocol || samePod < 0 && !sameSelector
		replicaKey := fmt.Sprint(identity.WorkloadLabels(now.Pod.Labels), was.Port, now.Port)
		if !isRedirected || compared[replicaKey] {
			continue
		}
		compared[replicaKey] = true
		result := diff.CompareBackends(before.cluster, after.cluster, was, now)
		if result.TooComplex {
			r.markInconclusive(what + " for pods that are not in the input, because the selectors are too complex")
		}
		for _, c := range (DiffReport{result: result}).changes() {
			c.Service = &changedService{Name: name, Port: after.Number, OldTargetPort: was.Port, OldPod: was.Pod.Key().String()}
			r.serviceChanges = append(r.serviceChanges, c)
		}
	}
}

// backends returns the pods to which p forwards. A pod that lacks a named target port is not a backend.
func (p forwardedPort) backends() (all []diff.Backend) {
	selector, hasSelector := p.service.Pods()
	port, err := matrix.ParsePort(fmt.Sprintf("%d/%s", p.Number, p.Protocol))
	if !hasSelector || err != nil {
		return nil
	}
	for _, i := range p.pods.Candidates(p.service.Namespace, selector.Selector) {
		pod := p.cluster.Pods[i]
		if !selector.Matches(names.Object{Kind: names.Pod, Namespace: pod.Namespace, Labels: pod.Labels}) {
			continue
		}
		numbers := identity.PortNumbers(pod.Ports, port.Protocol, p.Target)
		if number, err := strconv.ParseUint(p.Target, 10, 16); err == nil {
			numbers = []uint16{cmp.Or(uint16(number), p.Number)} // the API server replaces 0 with the Service's port
		}
		if len(numbers) > 0 {
			all = append(all, diff.Backend{Pod: &p.cluster.Pods[i], Protocol: port.Protocol, Port: numbers[0]})
		}
	}
	return all
}
