package traffic

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// pod returns a pod of the Deployment whose name precedes the dash. Its label version is the text after a dot.
func pod(name string) flow.Endpoint {
	workload, _, _ := strings.Cut(name, "-")
	_, version, _ := strings.Cut(name, ".")
	return flow.Endpoint{Owner: &flow.Owner{Namespace: "shop", Pod: name, Workload: "Deployment/" + workload, Labels: map[string]string{"app": workload, "variant": version}}}
}

// parse returns the record "MINUTE CLIENT SERVER VERDICT DIRECTION [FLAG...]".
func parse(text string) flow.Record {
	var minute int
	var client, server string
	r := flow.Record{Protocol: "TCP", Count: 1, Node: "n"}
	_, _ = fmt.Sscan(text, &minute, &client, &server, &r.Verdict, &r.Direction)
	r.Time, r.Source, r.Destination = start.Add(time.Duration(minute)*time.Minute), pod(client), pod(server)
	r.Destination.Port, r.Open, r.FromNotice = 80, strings.Contains(text, "open"), strings.Contains(text, "notice")
	r.AlreadyOpen = strings.Contains(text, "found")
	if ip, err := netip.ParseAddr(server); err == nil {
		r.Destination = flow.Endpoint{Address: ip, Port: 443, Domain: "example.com"}
	}
	if strings.Contains(text, "audit") {
		r.Audit = &flow.Audit{Verdict: flow.Denied}
	}
	if strings.Contains(text, "answered") {
		r.FinalStats = &flow.FinalStats{Answered: !strings.Contains(text, "unanswered")}
	}
	if _, first, isStored := strings.Cut(text, "first="); isStored {
		_, _ = fmt.Sscan(first, &minute)
		r.Summary = &flow.Summary{First: start.Add(time.Duration(minute) * time.Minute)}
		r.Source.Summary, r.Destination.Summary = &flow.EndpointSummary{}, &flow.EndpointSummary{}
	}
	return r
}

func everything() Query {
	all := func(*flow.Record) bool { return true }
	return Query{Now: start, InScope: all, Matches: all, IsAnswering: func(string) bool { return true }}
}

func TestConnectionHasItsCurrentVerdict(t *testing.T) {
	for name, c := range map[string]struct{ records, want string }{
		"denied at the other end":        {"1 web-1 db-1 denied ingress, 2 web-1 db-1 allowed egress", "denied"},
		"only the egress record":         {"1 web-1 db-1 allowed egress", "allowed"},
		"repaired":                       {"1 web-1 db-1 denied ingress, 2 web-1 db-1 allowed ingress", "allowed, denied earlier"},
		"repaired, with a late repeat":   {"1 web-1 db-1 denied ingress, 3 web-1 db-1 allowed ingress, 2 web-1 db-1 denied ingress", "allowed, denied earlier"},
		"broken":                         {"1 web-1 db-1 allowed ingress, 2 web-1 db-1 denied ingress", "denied"},
		"a domain's connection is open":  {"0 web-1 192.0.2.1 allowed egress, 1 web-1 192.0.2.1 denied egress, 2 web-1 192.0.2.1 allowed egress open", "denied"},
		"one of two servers":             {"1 web-1 db-1.a denied ingress, 2 web-1 db-2.b allowed ingress", "denied"},
		"one of two clients":             {"1 web-1.a db-1 denied egress, 2 web-2.b db-1 allowed egress", "denied"},
		"one of two equal pods":          {"0 web-1 db-2 allowed egress, 1 web-1 db-1 denied egress, 2 web-1 db-2 allowed egress", "denied"},
		"a pool uses one server":         {"0 web-1 db-2 allowed ingress, 1 web-1 db-1 denied ingress, 2 web-1 db-2 denied ingress, 3 web-1 db-2 allowed ingress", "allowed, denied earlier"},
		"the denied pod is replaced":     {"1 web-1.old db-1 denied ingress, 2 web-2.b db-1 allowed ingress", "allowed, denied earlier"},
		"only the other replica is left": {"0 web-2.b db-1 allowed ingress, 1 web-1.old db-1 denied ingress, 2 web-2.b db-1 allowed ingress", "allowed, denied earlier"},
		"an unlisted new pod":            {"9001 web-1.new db-1 denied ingress, 9002 web-2.b db-1 allowed ingress", "denied"},
		"only the client's copy":         {"1 web-1 db-1 denied ingress notice, 1 web-1 db-1 allowed egress", "denied"},
		"in audit mode":                  {"1 web-1 db-1 allowed egress audit, 1 web-1 db-1 allowed ingress", "allowed, audited"},
		"repaired in audit mode":         {"1 web-1 db-1 allowed ingress audit, 2 web-1 db-1 allowed ingress", "allowed"},
		"a new agent finds a connection": {"1 web-1 192.0.2.1 denied egress, 2 web-1 192.0.2.1 allowed egress found", "denied"},
		"one of a domain's IPs":          {"0 web-1 192.0.2.2 allowed egress, 1 web-1 192.0.2.1 denied egress, 2 web-1 192.0.2.2 allowed egress", "denied"},
		"a domain's IP is allowed again": {"0 web-1 192.0.2.1 allowed egress, 1 web-1 192.0.2.1 denied egress, 2 web-1 192.0.2.1 allowed egress", "allowed, denied earlier"},
		"a domain's next IP is allowed":  {"1 web-1 192.0.2.1 denied egress, 2 web-1 192.0.2.2 allowed egress", "allowed, denied earlier"},

		// An agent keeps a denial long after it has evicted the allowed records.
		"only the history has the repair":        {"0 web-1 db-1 denied ingress, 9 web db allowed ingress first=5", "allowed, denied earlier"},
		"only the history has a domain's repair": {"0 web-1 192.0.2.1 denied egress, 9 web 192.0.2.1 allowed egress first=5", "allowed, denied earlier"},
		"the repaired connection is open":        {"0 web-1 db-1 denied ingress, 500 web-1 db-1 allowed ingress open", "allowed, denied earlier"},
		"only the history has a later use":       {"0 web-1 db-1 denied ingress, 400 web db allowed ingress first=-9", "allowed, denied earlier"},
		"the history has another replica":        {"0 web-1 db-1.a denied ingress, 9 web db-2.b allowed ingress first=5", "denied"},
		"the history has only the egress":        {"0 web-1 db-1 denied ingress, 400 web db allowed egress answered first=5", "denied"},

		"history: allowed soon after":           {"0 web db denied ingress first=0, 300 web db allowed ingress first=-9", "denied"},
		"history: allowed long after":           {"0 web db denied ingress first=0, 400 web db allowed ingress first=-9", "allowed, denied earlier"},
		"history: first allowed after":          {"0 web db denied ingress first=0, 9 web db allowed ingress first=5", "allowed, denied earlier"},
		"history: one of two replicas":          {"0 web db-1.a denied ingress first=0, 400 web db-2.b allowed ingress first=5", "denied"},
		"history: denied by the peer":           {"0 web db denied ingress notice first=0, 300 web db allowed egress unanswered first=0", "denied"},
		"history: the peer refuses, days later": {"0 web db denied ingress notice first=0, 2880 web db allowed egress unanswered first=0", "allowed, denied earlier"},
		"history: the peer allows, days later":  {"0 web db denied ingress notice first=0, 2880 web db allowed egress answered first=-999", "allowed, denied earlier"},
		"history: the peer's first answer":      {"0 web db denied ingress notice first=0, 9 web db allowed egress answered first=0", "allowed, denied earlier"},
		"history: the peer answered before":     {"0 web db denied ingress notice first=0, 9 web db allowed egress answered first=-999", "denied"},
		"history and a later live record":       {"0 web db denied ingress first=0, 9 web-1 db-1 allowed ingress", "allowed, denied earlier"},
	} {
		var table Table
		var stored []flow.Record
		for text := range strings.SplitSeq(c.records, ", ") {
			if r := parse(text); r.Summary != nil {
				stored = append(stored, r)
			} else {
				table.Add(r)
			}
		}
		q := everything()
		q.History, q.Pods.ListedAt = NewHistory(stored), start.Add(9000*time.Minute)
		for name := range strings.FieldsSeq("web-1 web-1.a web-2.b db-1 db-1.a db-2.b") {
			q.Pods.Add("shop", name, pod(name).Labels)
		}
		var got []string
		for _, c := range table.View(q).Connections {
			got = append(got, string(c.Record.Verdict))
			if c.Denial != nil && c.Record.Verdict != flow.Denied {
				got = append(got, "denied earlier")
			}
			if c.Audit != nil {
				got = append(got, "audited")
			}
		}
		if got := strings.Join(got, ", "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestFilterFindsEveryPodOfAConnection(t *testing.T) {
	var table Table
	for _, text := range []string{"1 web-1.a db-1 denied ingress", "1 web-1.a db-1 denied ingress notice", "1 web-1.a db-1 allowed egress", "2 web-2.b db-1 allowed ingress"} {
		table.Add(parse(text))
	}
	for client, want := range map[string]flow.Verdict{"web-1.a": flow.Denied, "web-2.b": flow.Allowed} {
		q := everything()
		q.Matches = func(r *flow.Record) bool { return r.Source.Pod == client }
		c := table.View(q).Connections[0]
		if !c.IsShown || c.Record.Verdict != want || (c.Denial != nil) != (want == flow.Denied) || c.Denial != nil && c.Denial.Count != 1 {
			t.Errorf("%s: got %s and the denial %+v, want %s, and a denial counted once", client, c.Record.Verdict, c.Denial, want)
		}
	}
}

func TestRepeatsDisplaceNoConnection(t *testing.T) {
	var table Table
	table.Add(parse("0 old-1 db-1 denied ingress"))
	table.Add(parse("0 old-1 cache-1 allowed ingress"))
	for i := range 2 * maxRecords {
		table.Add(parse(fmt.Sprint(1+i, " web-1 db-1 ", []string{"allowed", "denied"}[i%2], " ingress")))
	}
	v := table.View(everything())
	if len(v.Connections) != 3 || !v.ConnectionsCut.IsZero() {
		t.Errorf("got %d connections, cut at %s, want all 3", len(v.Connections), v.ConnectionsCut)
	}
	if last := v.Records[len(v.Records)-1].Time; len(v.Records) != maxListedRecords || last.Sub(v.RecordsCut) != time.Minute {
		t.Errorf("got %d records from %s on, cut at %s, want %d and the time of the record before them", len(v.Records), last, v.RecordsCut, maxListedRecords)
	}
}

func TestRepeatedDenialOfAServiceStaysOneEntry(t *testing.T) {
	var table Table
	for minute := range 10 {
		denial, notice := parse(fmt.Sprint(minute, " web-1 db-1 denied ingress")), parse(fmt.Sprint(minute, " web-1 db-1 denied ingress notice"))
		notice.Service, notice.ServiceName = netip.MustParseAddrPort("10.96.0.9:80"), "shop/db"
		table.Add(denial)
		table.Add(notice)
		if got := table.View(everything()).Records[0].Service; got != "shop/db" {
			t.Fatalf("got the Service %q, want that of the notice", got)
		}
	}
	if got := len(table.denied.entries); got != 2 {
		t.Errorf("got %d entries, want one for the denials and one for the notices", got)
	}
}

func TestOlderRecordsOfASlowNodeDoNotMoveTheCutBack(t *testing.T) {
	var table Table
	for i := range maxRecords + 1 {
		table.Add(parse(fmt.Sprint(maxRecords+i, " web-1 db-1 allowed ingress")))
	}
	q := everything()
	q.Matches = func(*flow.Record) bool { return false }
	want := table.View(q).RecordsCut
	for i := range maxRecords / 2 {
		table.Add(parse(fmt.Sprint(i, " web-2 db-1 allowed ingress")))
	}
	if got := table.View(q).RecordsCut; want.IsZero() || !got.Equal(want) {
		t.Errorf("got the cut %s, want %s, up to which records are missing", got, want)
	}
}

// addScan adds a record for each of many ports and external clients.
func addScan(table *Table, verdict string, n int) {
	r := parse("1 scanner-1 db-1 " + verdict + " ingress")
	for i := range n {
		r.Time, r.Destination.Port = r.Time.Add(time.Millisecond), uint16(1+i%50_000)
		r.Source = flow.Endpoint{Address: netip.AddrFrom4([4]byte{192, 0, 2, byte(i / 50_000)})}
		table.Add(r)
	}
}

func TestScanHidesNoOtherDenialAndSaysWhereTheListIsCut(t *testing.T) {
	var table Table
	table.Add(parse("0 web-1 db-1 denied ingress"))
	addScan(&table, "denied", 2*maxConnections)
	addScan(&table, "allowed", maxEntries+1)
	v := table.View(everything())
	if !slices.ContainsFunc(v.Connections, func(c Connection) bool { return c.From == "shop|Deployment/web" }) {
		t.Error("the oldest denial is missing")
	}
	if len(v.Connections) > 4*maxConnections || v.ConnectionsCut.IsZero() || len(table.entriesByPath) > maxEntries {
		t.Errorf("got %d connections of %d paths, cut at %s, want fewer and a time", len(v.Connections), len(table.entriesByPath), v.ConnectionsCut)
	}
}

func TestMapGroupsAddressesButDeniedListsEach(t *testing.T) {
	for verdict, want := range map[string]int{"allowed": maxAddressBoxes + 1, "denied": 50} {
		var table Table
		for i := range 50 {
			r := parse(fmt.Sprint(i, " any db-1 ", verdict, " ingress"))
			r.Source = flow.Endpoint{Address: netip.AddrFrom4([4]byte{192, 0, 2, byte(i)})}
			table.Add(r)
		}
		all := table.View(everything()).Connections
		if last := all[len(all)-1]; len(all) != want || last.From != "external clients|other addresses" {
			t.Errorf("%s: got %d connections, the last from %s, want %d and a group", verdict, len(all), last.From, want)
		}
	}
}

func TestQuestionNamesAPodInANamespaceThatIsSpelledLikeAKind(t *testing.T) {
	r := parse("0 web-1 db-1 denied ingress")
	r.Source.Namespace = "jobs"
	if got, want := questionOf(&r), (Question{From: "jobs/pod/web-1", To: "shop/db-1:80/TCP", Verdict: flow.Denied}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func BenchmarkView(b *testing.B) {
	for _, n := range []int{1000, 10_000, maxEntries} {
		var scan, replicas, denied Table
		addScan(&scan, "allowed", n)
		for i := range n {
			pair := i / 2
			replicas.Add(parse(fmt.Sprintf("%d web-%d db-%d %s ingress", i%2, pair%200, pair/200, []string{"denied", "allowed"}[i%2])))
			denied.Add(parse(fmt.Sprintf("%d web-%d db-%d %s", i%2, pair%200, pair/200, []string{"denied ingress", "allowed egress"}[i%2])))
		}
		for name, table := range map[string]*Table{"ports": &scan, "repaired replicas": &replicas, "denied replicas": &denied} {
			b.Run(fmt.Sprint(name, "/", n), func(b *testing.B) {
				for b.Loop() {
					table.View(everything())
				}
			})
		}
	}
}
