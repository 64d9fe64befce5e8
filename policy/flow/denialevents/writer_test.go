package denialevents

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	eventsv1 "k8s.io/api/events/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	k8stesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/policy/flow"
)

// eventStore stands in for the API server: it stores each Event name once.
type eventStore struct {
	client *fake.Clientset

	mu       sync.Mutex
	events   []*eventsv1.Event
	requests int
	reject   func(*eventsv1.Event) error
}

func newEventStore() *eventStore {
	s := &eventStore{client: &fake.Clientset{}, reject: func(*eventsv1.Event) error { return nil }}
	s.client.AddReactor("create", "events", func(a k8stesting.Action) (bool, runtime.Object, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.requests++
		e := a.(k8stesting.CreateAction).GetObject().(*eventsv1.Event)
		if err := s.reject(e); err != nil {
			return true, nil, err
		}
		if slices.ContainsFunc(s.events, func(o *eventsv1.Event) bool { return o.Name == e.Name && o.Namespace == e.Namespace }) {
			return true, nil, apierrors.NewAlreadyExists(eventsv1.Resource("events"), e.Name)
		}
		s.events = append(s.events, e)
		return true, e, nil
	})
	return s
}

func (s *eventStore) requestCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.requests
}

// lines returns "UID: MESSAGE" for each Event that contains the given text.
func (s *eventStore) lines(text string) (all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.events {
		if line := fmt.Sprint(e.Regarding.UID, ": ", e.Note); strings.Contains(line, text) {
			all = append(all, line)
		}
	}
	return all
}

// startNode runs the Writer of one of the given number of nodes.
func (s *eventStore) startNode(t *testing.T, nodes int, pods ...flow.Endpoint) *Writer {
	var local []cni.Attachment
	for _, e := range pods {
		local = append(local, cni.Attachment{Pod: cni.Pod{Namespace: e.Namespace, Name: e.Pod, UID: "uid-" + e.Pod}, Addresses: []netip.Addr{e.Address}})
	}
	w := New(Options{
		Log: slog.New(slog.DiscardHandler), Client: s.client, Node: "one",
		Follow:      func(context.Context, flow.Subscription, func([]flow.Record)) error { return nil },
		Attachments: func() []cni.Attachment { return local }, NodeCount: func() int { return nodes },
		IsProbe: func(client netip.AddrPort) bool { return client.Port() == flow.FirstProbePort },
	})
	go func() { _ = w.Run(t.Context()) }()
	return w
}

func replica(namespace, deployment string, index int) flow.Endpoint {
	return flow.Endpoint{
		Address: netip.MustParseAddr("10.244.0.1"), Port: 40000,
		Owner: &flow.Owner{Namespace: namespace, Pod: fmt.Sprint(deployment, "-", index), Workload: "Deployment/" + deployment},
	}
}

func deniedAt(direction flow.Direction, from, to flow.Endpoint, port int) flow.Record {
	to.Port = uint16(port)
	subject := map[flow.Direction]flow.Endpoint{flow.Egress: from, flow.Ingress: to}[direction]
	return flow.Record{
		Time: time.Now(), Direction: direction, Verdict: flow.Denied, Protocol: "TCP", Source: from, Destination: to,
		Decision: &flow.Decision{IsolatedBy: []string{subject.Namespace + "/closed"}},
	}
}

func TestDenialCreatesEventOnEachLocalPod(t *testing.T) {
	web, api, db, remote := replica("shop", "web", 0), replica("shop", "api", 0), replica("data", "db", 0), replica("far", "db", 1)
	external, node := flow.Endpoint{Address: netip.MustParseAddr("192.0.2.1")}, flow.Endpoint{Owner: &flow.Owner{Node: "two"}}
	tester, installer := replica("kith-test-ab12c", "client", 0), replica("kith-system", "echo", 0)
	installer.Labels = map[string]string{testPodLabel: "echo"}
	tests := []struct {
		name   string
		record flow.Record
		edit   func(*flow.Record)
		want   []string
	}{
		{"egress to a Service", deniedAt(flow.Egress, web, db, 5432), func(r *flow.Record) { r.ServiceName = "data/db" }, []string{
			"uid-web-0: Connection to Deployment data/db on 5432/TCP via Service data/db was denied at egress: no rule of NetworkPolicy shop/closed allows it."}},
		{"Service without endpoints", deniedAt(flow.Egress, web, external, 80), func(r *flow.Record) { r.ServiceName, r.Stray = "data/db", flow.StrayNoEndpoint }, []string{
			"uid-web-0: Connection to 192.0.2.1 on 80/TCP via Service data/db was denied at egress: " +
				"policies match a Service's pods, but it was not forwarded to one; check that the Service has a ready endpoint."}},
		{"late reply", deniedAt(flow.Egress, web, db, 40000), func(r *flow.Record) { r.Stray = flow.StrayLateReply }, nil},
		{"expired DNS answer", deniedAt(flow.Egress, web, external, 443), func(r *flow.Record) { r.Destination.Domain, r.Destination.DomainExpired = "a.example", true }, []string{
			"uid-web-0: Connection to a.example (192.0.2.1) on 443/TCP was denied at egress: no rule of NetworkPolicy shop/closed allows it, " +
				"and domain rules do not apply because the pod's DNS answer has expired."}},
		{"cluster policy and domain", deniedAt(flow.Egress, web, external, 443), func(r *flow.Record) {
			r.Decision, r.Destination.Domain = &flow.Decision{Policy: "no-outside", Rule: new(2)}, "a\n.example"
		}, []string{"uid-web-0: Connection to a?.example (192.0.2.1) on 443/TCP was denied at egress: rule 2 of ClusterNetworkPolicy no-outside denies it."}},
		{"ingress within a namespace", deniedAt(flow.Ingress, web, api, 80), nil, []string{
			"uid-web-0: Connection to Deployment shop/api on 80/TCP was denied at ingress: no rule of NetworkPolicy shop/closed allows it.",
			"uid-api-0: Connection from Deployment shop/web on 80/TCP was denied at ingress: no rule of NetworkPolicy shop/closed allows it."}},
		{"ingress across namespaces", deniedAt(flow.Ingress, web, db, 80), nil, []string{
			"uid-web-0: Connection to Deployment data/db on 80/TCP was denied at ingress: the destination's policies do not allow it.",
			"uid-db-0: Connection from Deployment shop/web on 80/TCP was denied at ingress: no rule of NetworkPolicy data/closed allows it."}},
		{"reported by another node", deniedAt(flow.Ingress, web, remote, 80), func(r *flow.Record) { r.FromNotice = true }, []string{
			"uid-web-0: Connection to Deployment far/db on 80/TCP was denied at ingress: the destination's policies do not allow it."}},
		{"ping from a node", deniedAt(flow.Ingress, node, db, 0), func(r *flow.Record) { r.Protocol = "ICMP" }, []string{
			"uid-db-0: Connection from node two on ICMP was denied at ingress: no rule of NetworkPolicy data/closed allows it."}},
		{"external client", deniedAt(flow.Ingress, external, db, 80), nil, nil},
		{"kith test", deniedAt(flow.Ingress, tester, db, 80), nil, nil},
		{"kith install", deniedAt(flow.Ingress, installer, db, 80), nil, nil},
		{"kith why --probe", deniedAt(flow.Ingress, web, db, 80), func(r *flow.Record) { r.Source.Port = flow.FirstProbePort }, nil},
		{"widened port range", deniedAt(flow.Egress, web, db, 80), func(r *flow.Record) { r.Source.Port = 65535 }, []string{
			"uid-web-0: Connection to Deployment data/db on 80/TCP was denied at egress: no rule of NetworkPolicy shop/closed allows it."}},
		{"masqueraded to a high port", deniedAt(flow.Ingress, node, db, 80), func(r *flow.Record) { r.Source.Port = 65535 }, []string{
			"uid-db-0: Connection from node two on 80/TCP was denied at ingress: no rule of NetworkPolicy data/closed allows it."}},
		{"allowed by now", deniedAt(flow.Egress, web, db, 80), func(r *flow.Record) { r.Decision, r.PolicyVerdict = nil, flow.Allowed }, nil},
		{"earlier pod of that name", deniedAt(flow.Egress, web, db, 80), func(r *flow.Record) { r.Source.Address = external.Address }, nil},
		{"loss record", flow.Record{Verdict: flow.Denied, Lost: 1}, nil, nil},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, r := newEventStore(), tt.record
				if r.Time = time.Now(); tt.edit != nil {
					tt.edit(&r)
				}
				s.startNode(t, 2, web, api, db).enqueue([]flow.Record{r, r})
				time.Sleep(time.Second)
				if diff := cmp.Diff(tt.want, s.lines("")); diff != "" {
					t.Errorf("Events (-want +got):\n%s", diff)
				}
			})
		})
	}
}

func TestLastingDenialCreatesOneEventPerWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, web := newEventStore(), replica("shop", "web", 0)
		w := s.startNode(t, 2, web)
		time.Sleep(window - time.Minute) // the first boundary of the clock's windows must not cause a repeat
		for range 25 {
			w.enqueue([]flow.Record{deniedAt(flow.Egress, web, replica("data", "db", 0), 80)})
			time.Sleep(time.Minute)
		}
		if got := w.Counts(); got != (Counts{Created: 3}) {
			t.Errorf("after 25 minutes: got %+v, want 3 created", got)
		}
	})
}

func TestScanEndsWithNoticeAndHidesNoOtherDenial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newEventStore()
		scanner, neighbor, web, db := replica("den", "scanner", 0), replica("den", "neighbor", 0), replica("shop", "web", 0), replica("data", "db", 0)
		w := s.startNode(t, 2, scanner, neighbor, web, db)
		for i := range 500 {
			w.enqueue([]flow.Record{deniedAt(flow.Ingress, scanner, db, i+1), deniedAt(flow.Egress, scanner, replica("data", fmt.Sprint("host", i), 0), 80)})
		}
		w.enqueue([]flow.Record{deniedAt(flow.Ingress, web, db, 80), deniedAt(flow.Ingress, neighbor, db, 80)})
		time.Sleep(time.Second)
		if got := s.lines("uid-web-0"); len(got) != 1 {
			t.Errorf("another namespace waits behind the scan: got %q", got)
		}
		time.Sleep(time.Minute)
		for text, want := range map[string]int{
			"uid-scanner-0": maxPerPod, "from Deployment den/scanner": maxPerPeer, limitNotice: 3,
			"from Deployment shop/web": 1, "from Deployment den/neighbor": 1, "uid-neighbor-0": 1,
		} {
			if got := s.lines(text); len(got) != want {
				t.Errorf("got %d Events with %q, want %d", len(got), text, want)
			}
		}
	})
}

// TestLimitsHoldAcrossNodes floods on 300 nodes. Every node has a replica with the same denial, and a target of a scan.
func TestLimitsHoldAcrossNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nodes = 300
		s, scanner := newEventStore(), replica("den", "scanner", 0)
		var last *Writer
		for i := range nodes {
			web, db := replica("shop", "web", i), replica("data", "db", i)
			records := []flow.Record{deniedAt(flow.Egress, web, db, 80)}
			for port := range 6 {
				records = append(records, deniedAt(flow.Ingress, scanner, db, 6*i+port+1))
			}
			last = s.startNode(t, nodes, web, db)
			last.enqueue(records)
		}
		time.Sleep(10 * time.Second)
		if got := s.requestCount(); got > 1000 {
			t.Errorf("got %d requests in ten seconds, want at most 1000", got)
		}
		time.Sleep(time.Minute)
		web, db := replica("shop", "web", nodes-1), replica("data", "db", nodes-1)
		last.enqueue([]flow.Record{deniedAt(flow.Ingress, web, db, 5432)})
		time.Sleep(time.Minute)
		for text, want := range map[string]int{"den/scanner": eventNamesInOtherNamespace, "denied at egress": namesPerDenial, "5432/TCP was": 2} {
			if got := s.lines(text); len(got) != want {
				t.Errorf("got %d Events with %q, want %d", len(got), text, want)
			}
		}
		if got, want := s.requestCount(), nodes*2*namesPerDenial+6; got > want {
			t.Errorf("got %d requests in all, want at most %d", got, want)
		}
	})
}

func TestEventIsRetriedOnlyIfAPIServerIsUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, web, full, db := newEventStore(), replica("shop", "web", 0), replica("full", "app", 0), replica("data", "db", 0)
		recovery := time.Now().Add(time.Minute)
		s.reject = func(e *eventsv1.Event) error {
			if time.Now().Before(recovery) {
				return errors.New("connection refused")
			} else if e.Namespace == "full" {
				return apierrors.NewForbidden(eventsv1.Resource("events"), e.Name, errors.New("exceeded quota"))
			}
			return nil
		}
		w := s.startNode(t, 2, web, full)
		w.enqueue([]flow.Record{deniedAt(flow.Egress, full, db, 80), deniedAt(flow.Egress, web, db, 80)})
		time.Sleep(2 * time.Minute)
		if got := w.Counts(); got != (Counts{Created: 1, Failed: 1}) || s.requestCount() > 6 {
			t.Errorf("got %+v after %d requests, want 1 created and 1 failed after at most 6", got, s.requestCount())
		}
	})
}

func TestMessageFitsAPILimit(t *testing.T) {
	if got := printable(strings.Repeat("ü", 1000)+"x") + limitNotice; len(got) > 1024 {
		t.Errorf("got %d bytes, want at most 1024", len(got))
	}
}

func TestEachIPFamilyGetsItsOwnEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		web, db := replica("shop", "web", 0), replica("data", "db", 0)
		web6, db6 := web, db
		web6.Address, db6.Address = netip.MustParseAddr("fd00::1"), netip.MustParseAddr("fd00::2")
		s := newEventStore()
		ipv4, ipv6 := deniedAt(flow.Egress, web, db, 80), deniedAt(flow.Egress, web6, db6, 80)
		s.startNode(t, 1, web, web6).enqueue([]flow.Record{ipv4, ipv6, ipv4, ipv6})
		time.Sleep(time.Minute)
		for _, want := range []string{"on 80/TCP was denied", "on 80/TCP over IPv6 was denied"} {
			if len(s.lines(want)) != 1 {
				t.Errorf("got %q, want one Event with %q", s.lines(""), want)
			}
		}
	})
}
