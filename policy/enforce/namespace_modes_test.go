package enforce

import (
	"log/slog"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// TestInvalidNamespaceModeIsReported checks that an invalid mode is a problem until the namespace is corrected or
// deleted.
func TestInvalidNamespaceModeIsReported(t *testing.T) {
	var m invalidModeTracker
	take := func(want string, c identity.NamespaceChange) {
		t.Helper()
		m.update(c)
		if got := strings.Join(agentapi.ProblemTexts(m.Problems()), "\n"); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("problems %q, want %q", got, want)
		}
	}
	wrong := identity.Namespace{Name: "shop", Mode: "audti"}
	take(`namespace shop: annotation kith.network/mode: "audti" is not a mode. The namespace's policies are enforced`, identity.NamespaceChange{Put: []identity.Namespace{wrong}})
	take("", identity.NamespaceChange{Put: []identity.Namespace{{Name: "shop", Mode: "audit"}}})
	take("shop", identity.NamespaceChange{All: true, Put: []identity.Namespace{wrong, {Name: "other"}}})
	take("", identity.NamespaceChange{Delete: []string{"shop"}})
}

// TestAuditModeIsDeferredButEnforceModeIsNot checks that switching a namespace to audit mode waits for earlier
// policies, and that switching it back applies immediately, even while its labels are deferred.
func TestAuditModeIsDeferredButEnforceModeIsNot(t *testing.T) {
	namespace := func(mode, team string) identity.Namespace {
		return identity.Namespace{Name: "shop", Mode: mode, Labels: map[string]string{"team": team}}
	}
	c := compile.NewCompiler()
	putBaseInput(c)
	putPod(c)
	c.PutNamespace(namespace("", "a"))
	c.PutAttachment(ConvertAttachment(testAttachment))
	// Labels are deferred only if they change a selector's result.
	rule := policy.Rule{Peers: []policy.Peer{{Namespaces: labels.SelectorFromSet(labels.Set{"team": "c"}), Pods: labels.Everything()}}, AllPorts: true}
	c.ReplacePolicies([]policy.Policy{{Namespace: "shop", Name: "teams", Subject: labels.Everything(), Ingress: &policy.Rules{rule}}})
	o := newLabelBarrier(slog.New(slog.DiscardHandler), &Enforcer{}, newPodIPFilter(), upToDateSources(), func() int { return 1 })
	o.enable()
	put := func(n identity.Namespace) {
		o.applyNamespaces(identity.NamespaceChange{Put: []identity.Namespace{n}}, c)
	}
	expectAudited := func(when string, audited int) {
		t.Helper()
		if got := c.Counts().Audited; got != audited {
			t.Errorf("%s: %d policies are in audit mode, want %d", when, got, audited)
		}
	}
	put(namespace("audit", "a"))
	expectAudited("before the policies have caught up", 0)
	o.startRound()
	o.applyOldestRound(c)
	expectAudited("after", 1)
	put(namespace("", "b"))
	expectAudited("enforced, with other labels that wait", 0)

	put(namespace("audit", "b"))
	o.startRound()
	put(namespace("enforce", "c"))
	o.applyOldestRound(c)
	expectAudited("enforced while the query was in flight", 0)
	o.startRound()
	o.applyOldestRound(c)
	expectAudited("at the end", 0)
}
