package egress

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
)

func validSpec() Spec {
	return Spec{
		Subject:      Subject{Pods: &PodSubject{PodSelector: metav1.LabelSelector{MatchLabels: map[string]string{"app": "billing"}}}},
		Destinations: []string{"198.51.100.0/24"}, Nodes: []string{"a", "b"}, Addresses: []string{"192.0.2.10", "192.0.2.11"},
	}
}

// newObject returns an object that was created age seconds ago. Its lists are separated by spaces.
func newObject(name string, age int, destinations, nodes, addresses string) EgressGateway {
	spec := validSpec()
	spec.Destinations, spec.Nodes = strings.Fields(destinations), strings.Fields(nodes)
	spec.Addresses = strings.Fields(addresses)
	o := Parse(spec)
	o.Name, o.Created = name, time.Unix(int64(10000-age), 0)
	return o
}

func TestInvalidSpecIsRejectedWithItsWidestScope(t *testing.T) {
	const everything = "[0.0.0.0/0 ::/0]"
	for _, tt := range []struct {
		edit                  func(*Spec)
		message, destinations string
	}{
		{func(*Spec) {}, "", "[198.51.100.0/24]"},
		{func(s *Spec) { s.Except = []string{"198.51.100.0/25", "10.0.0.0/8"} }, "", "[198.51.100.128/25]"},
		{func(s *Spec) { s.Destinations = []string{"198.51.100.7/24"} }, "write 198.51.100.0/24 or 198.51.100.7/32", "[198.51.100.0/24]"},
		{func(s *Spec) { s.Except = []string{"198.51.100.7/25"} }, "spec.except[0]", "[198.51.100.0/24]"},
		{func(s *Spec) { s.Destinations = append(s.Destinations, "db.example.org") }, "spec.destinations[1]", everything},
		{func(s *Spec) { s.Destinations = []string{"::ffff:198.51.100.0/120"} }, "is not a CIDR", everything},
		{func(s *Spec) { s.Destinations = nil }, "spec.destinations is empty", everything},
		{func(s *Spec) { s.Destinations = slices.Repeat(s.Destinations, MaxCIDRs+1) }, "the limit is 1024", everything},
		{func(s *Spec) { s.Except = []string{"198.0.0.0/8"} }, "covers all", "[]"},
		{func(s *Spec) { s.Addresses = []string{"127.0.0.1"} }, "spec.addresses[0]", "[198.51.100.0/24]"},
		{func(s *Spec) { s.Addresses = []string{"2001:db8::1"} }, "no IP of a destination's family", "[198.51.100.0/24]"},
		{func(s *Spec) { s.Nodes = nil }, "spec.nodes has 0 entries", "[198.51.100.0/24]"},
		{func(s *Spec) { s.Subject = Subject{} }, "spec.subject", "[198.51.100.0/24]"},
	} {
		spec := validSpec()
		tt.edit(&spec)
		o := Parse(spec)
		if o.Accepted() != (tt.message == "") || !strings.Contains(o.Message, tt.message) || fmt.Sprint(o.Destinations) != tt.destinations {
			t.Errorf("got %q for %v, want %q for %s", o.Message, o.Destinations, tt.message, tt.destinations)
		}
	}
}

func TestInvalidSelectorSelectsOnlyItsOwnPods(t *testing.T) {
	spec := validSpec()
	spec.Subject.Pods.PodSelector = metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{
		{Key: "app", Operator: metav1.LabelSelectorOpIn, Values: []string{"billing", "not valid"}},
		{Key: "not valid", Operator: metav1.LabelSelectorOpDoesNotExist},
	}}
	o := Parse(spec)
	for app, want := range map[string]bool{"billing": true, "web": false} {
		if got := o.Selects(identity.MakeLabels(nil), identity.MakeLabels(map[string]string{"app": app})); got != want || o.Accepted() {
			t.Errorf("app=%s: got selected %t and accepted %t, want %t and false", app, got, o.Accepted(), want)
		}
	}
}

// FuzzParse checks that a rejected object never has fewer destinations than its valid entries name.
func FuzzParse(f *testing.F) {
	f.Add("0.0.0.0/0", "10.0.0.0/8", "192.0.2.10")
	f.Add("2001:db8::1/32", "::/0", "fe80::1%eth0")
	f.Fuzz(func(t *testing.T, destination, except, address string) {
		spec := validSpec()
		spec.Destinations, spec.Except = []string{destination}, []string{except}
		spec.Addresses = []string{address}
		o := Parse(spec)
		if o.Accepted() && (len(o.Destinations) == 0 || len(o.Addresses) != 1) || len(o.Message) > 2000 {
			t.Fatalf("got %+v", o)
		}
		cidr, err := netip.ParsePrefix(destination)
		if hole, _ := netip.ParsePrefix(except); err == nil && !hole.Contains(cidr.Addr()) && !contains(o.Destinations, cidr.Addr()) {
			t.Errorf("the destinations %v lack %s", o.Destinations, cidr.Addr())
		}
	})
}

func TestOverlappingObjectsShareAGroupOrConflict(t *testing.T) {
	invalid := newObject("invalid", 9, "0.0.0.0/0", "x", "bad")
	all := Resolve([]EgressGateway{
		newObject("bridge", 2, "10.0.0.0/8", "a b", "192.0.2.12"),
		newObject("reordered", 1, "10.1.1.0/24", "b a", "192.0.2.10"),
		newObject("first", 5, "10.1.0.0/16", "a b", "192.0.2.10"),
		newObject("conflict", 4, "10.1.2.0/24 172.16.0.0/12 192.168.0.0/16", "c", "192.0.2.10"),
		newObject("beside-conflict", 0, "172.16.0.0/12", "d", "192.0.2.10"),
		newObject("second", 3, "10.2.0.0/16", "a b", "192.0.2.10"),
		invalid,
	})
	var got []string
	for _, o := range all {
		got = append(got, o.Name+":"+o.Group+o.Reason)
	}
	want := []string{"invalid:Invalid", "first:first", "conflict:conflict", "second:first", "bridge:first", "reordered:Conflict", "beside-conflict:beside-conflict"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if message := all[2].ConflictMessage; !strings.Contains(message, "10.1.2.0/24 is dropped, because EgressGateway first") {
		t.Errorf("got the message %q, want the older object and the overlap", message)
	}
	if routed := fmt.Sprint(all[2].Routed()); routed != "[192.168.0.0/16]" {
		t.Errorf("got the routes %s, want only the destination that no other object has", routed)
	}
}

func TestConflictDropsOnlyTheOverlap(t *testing.T) {
	pod := netip.MustParseAddr("10.244.1.5")
	s := State{SelectedPods: map[netip.Addr][]int{pod: {1}}, Rules: Rules{
		Objects: Resolve([]EgressGateway{newObject("partner", 2, "198.51.100.0/24", "a", "192.0.2.10"), newObject("internet", 1, "0.0.0.0/0", "b", "192.0.2.11")}),
	}}
	for destination, want := range map[string]string{"198.51.100.7": ReasonConflict, "203.0.113.7": ""} {
		if o, _ := s.ObjectFor(pod, netip.MustParseAddr(destination)); o.Name != "internet" || o.Reason != want {
			t.Errorf("%s: got %s with the reason %q, want internet with %q", destination, o.Name, o.Reason, want)
		}
	}
}

func TestPriorityOverridesAge(t *testing.T) {
	older, newer := newObject("older", 2, "0.0.0.0/0", "a", "192.0.2.10"), newObject("newer", 1, "0.0.0.0/0", "a", "192.0.2.11")
	for _, tt := range []struct {
		older, newer *int32
		first        string
		ties         int
	}{
		{nil, nil, "older", 1}, {new(int32(5)), new(int32(5)), "older", 1}, {nil, new(int32(MaxPriority)), "newer", 0}, {new(int32(1)), new(int32(0)), "newer", 0},
	} {
		older.Priority, newer.Priority = tt.older, tt.newer
		s := State{SelectedPods: map[netip.Addr][]int{netip.MustParseAddr("10.244.1.5"): {0, 1}}, Rules: Rules{Objects: Resolve([]EgressGateway{older, newer})}}
		if s.Objects[0].Name != tt.first || len(s.Ties()) != tt.ties {
			t.Errorf("got %s first and %d ties, want %s and %d", s.Objects[0].Name, len(s.Ties()), tt.first, tt.ties)
		}
	}
}

func TestObjectsBeyondTheLimitAreRejected(t *testing.T) {
	var all []EgressGateway
	for i := range maxObjects + 1 {
		all = append(all, newObject(fmt.Sprint(i), -i, "0.0.0.0/0", "a", "192.0.2.10"))
	}
	all = Resolve(all)
	if !all[maxObjects-1].Accepted() || all[maxObjects].Reason != ReasonTooMany || len(Report(all, nil)) > 17+maxObjects {
		t.Errorf("got the reasons %q and %q, and a report of %d bytes", all[maxObjects-1].Reason, all[maxObjects].Reason, len(Report(all, nil)))
	}
}

func TestOldestObjectAppliesOutsideTheCluster(t *testing.T) {
	pod := netip.MustParseAddr("10.244.1.5")
	s := State{SelectedPods: map[netip.Addr][]int{pod: {0, 1}}, Rules: Rules{
		Objects:       Resolve([]EgressGateway{newObject("old", 2, "198.51.100.0/24 10.244.7.0/24", "a", "192.0.2.10"), newObject("new", 1, "0.0.0.0/0", "a", "192.0.2.11")}),
		InternalCIDRs: InternalRanges(kithtest.Prefixes("10.244.0.0/16")),
	}}
	for destination, want := range map[string]string{"198.51.100.1": "old", "203.0.113.1": "new", "10.244.7.1": "", "169.254.169.254": "", "2001:db8::1": ""} {
		if o, _ := s.ObjectFor(pod, netip.MustParseAddr(destination)); o.Name != want {
			t.Errorf("%s: got %q, want %q", destination, o.Name, want)
		}
	}
	if got := fmt.Sprint(s.Ineffective(s.Objects[0]), s.Ineffective(s.Objects[1])); got != "[10.244.7.0/24] []" {
		t.Errorf("got the ineffective destinations %s, want only the pod CIDR", got)
	}
}
