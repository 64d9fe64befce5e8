package trial

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/cluster"
)

func TestUnresponsiveNodeDoesNotBlockTheAnswer(t *testing.T) {
	for name, answer := range map[string]func(*trial, context.Context) error{"keep": (*trial).makePermanent, "undo": (*trial).undo} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, out := newRecordingCluster(t), &strings.Builder{}
				tr := c.newTrial(map[string]string{"guard": adminSpec("Deny"), "deny": egressSpec("")})
				c.must(tr.start(t.Context()))
				tr.out, tr.firstExpiry = out, time.Now().Add(5*time.Second)
				tr.reports = func(ctx context.Context) ([]cluster.NodeStatus, error) {
					ctx, cancel := context.WithTimeout(ctx, time.Minute)
					defer cancel()
					<-ctx.Done()
					return []cluster.NodeStatus{{Node: "lost"}}, nil
				}
				c.must(answer(tr, t.Context()))
				if late := time.Since(tr.firstExpiry); late >= 0 {
					t.Errorf("finished %s after the expiry", late)
				}
				if strings.Count(out.String(), ": lost\n") != 1 {
					t.Errorf("got %q, want one warning that names the node", out)
				}
			})
		})
	}
}

func TestSlowStartPreventsAutomaticConfirmation(t *testing.T) {
	c := newRecordingCluster(t)
	plan, err := planTrial(time.Now().Add(-47*time.Second), time.Minute, map[string]time.Duration{"n1": 0})
	c.must(err)
	tr := c.newTrial(map[string]string{"deny": egressSpec("")})
	c.must(tr.start(t.Context()))
	if problems := tr.newMissedProblemCheck(t.Context(), plan)(); !strings.Contains(strings.Join(problems, ""), "increase --confirm") {
		t.Errorf("got the problems %q, want one about the remaining time", problems)
	}
}

// TestSetThatCannotBeKeptIsNotApplied moves rules between two policies, which needs a bridge only to keep them.
func TestSetThatCannotBeKeptIsNotApplied(t *testing.T) {
	const peer = "{podSelector: {matchLabels: {kith.network/domain: example.com}}},"
	for want, names := range map[string]int{"more than 256 domain names": 100, "refused by admission": 1} {
		t.Run(want, func(t *testing.T) {
			c := newRecordingCluster(t)
			dns, web := egressSpec("{ports: [{port: 53}]}"), egressSpec("{to: ["+strings.Repeat(peer, names)+"]}")
			tr := c.newTrial(map[string]string{"a": web, "b": dns})
			c.must(tr.start(t.Context()))
			c.must(tr.makePermanent(t.Context()))
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				if bytes.Contains(body, []byte(bridgePrefix)) {
					http.Error(w, "refused by admission", http.StatusForbidden)
					return
				}
				r.Body = io.NopCloser(bytes.NewReader(body))
				c.api.ServeHTTP(w, r)
			}))
			defer server.Close()
			var err error
			c.client, err = cluster.New(&rest.Config{Host: server.URL}, 0)
			c.must(err)
			if err := c.newTrial(map[string]string{"a": dns, "b": web}).start(t.Context()); !errorMatches(err, want) {
				t.Errorf("got %v, want %q", err, want)
			}
			c.checkNoObjectNamed(copySuffix)
		})
	}
}

// killWhileKeeping applies a set, and stops keeping it after the first write.
func (c *recordingCluster) killWhileKeeping(specs map[string]string) {
	c.t.Helper()
	tr := c.newTrial(specs)
	c.must(tr.start(c.t.Context()))
	c.writesLeft = 1
	if tr.makePermanent(c.t.Context()) == nil {
		c.t.Fatal("one write has kept the set")
	}
	c.writesLeft = -1
}

func TestFirewallTrialWarnsOfABridgeThatCouldHideALockOut(t *testing.T) {
	c, out := newRecordingCluster(t), &strings.Builder{}
	c.killWhileKeeping(map[string]string{"a": "nodeSelector: {}, ingress: [{ports: [{port: 1}]}]", "b": "nodeSelector: {}, ingress: [{ports: [{port: 2}]}]"})
	tr := c.newTrial(map[string]string{"a": "nodeSelector: {}", "b": "nodeSelector: {}"})
	tr.out, tr.firewalls = out, &firewallTrial{}
	c.must(tr.start(t.Context()))
	if !strings.HasPrefix(out.String(), "warning: "+bridgePrefix) {
		t.Errorf("got %q, want a warning about the bridge first", out)
	}
}

func TestOnlyTemporaryObjectsThatNeverExpireAreLeftovers(t *testing.T) {
	first, second := egressSpec("{ports: [{port: 1}]}"), egressSpec("{ports: [{port: 2}]}")
	for want, specs := range map[string]map[string]string{
		"shop/" + bridgePrefix: {"a": second, "b": first},
		"shop/a-trial":         {"a": second, "guard": strings.Replace(adminSpec("Deny"), "Admin", "Baseline", 1)},
	} {
		c := newRecordingCluster(t)
		tr := c.newTrial(map[string]string{"a": first, "b": second})
		c.must(tr.start(t.Context()))
		c.must(tr.makePermanent(t.Context()))
		c.must(c.newTrial(specs).start(t.Context()))
		if got := Leftovers(t.Context(), c.client); len(got) > 0 {
			t.Errorf("during a trial: got %q, want none", got)
		}
		c.killWhileKeeping(specs)
		if got := Leftovers(t.Context(), c.client); len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("got %q, want only %s", got, want)
		}
	}
}
