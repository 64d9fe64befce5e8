package tap

import (
	"errors"
	"maps"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// setNamespaces gives each namespace in want a chain with its own rate limit, and maps its pod IPs to that chain. The
// limiter of a namespace keeps its state while pods come and go. t.mu must be held.
func (t *captureTable) setNamespaces(want map[netip.Addr]string) error {
	had, wanted := podsByNamespace(t.namespaces), podsByNamespace(want)
	// Each commit changes one namespace, so that the batch fits in the socket's buffer. Deletions come first, because
	// an IP may have moved to another namespace.
	for namespace, pods := range had {
		err := t.changeNamespaceElements(namespace, pods, want, t.nft.SetDeleteElements)
		if wanted[namespace] == nil {
			t.nft.DelChain(t.namespaceChain(namespace))
		}
		if err := errors.Join(err, t.nft.Flush()); err != nil {
			return err
		}
	}
	for namespace, pods := range wanted {
		if had[namespace] == nil {
			limit := []expr.Any{overRateLimit(namespaceRate, namespaceBurst), gotoChain(chainRateLimited)}
			t.nft.AddRule(&nftables.Rule{Table: t.nftTable, Chain: t.nft.AddChain(t.namespaceChain(namespace)), Exprs: limit})
		}
		if err := errors.Join(t.changeNamespaceElements(namespace, pods, t.namespaces, t.nft.SetAddElements), t.nft.Flush()); err != nil {
			return err
		}
	}
	t.namespaces = maps.Clone(want)
	return nil
}

// changeNamespaceElements calls do with the map element of each of a namespace's pod IPs, except for the IPs that
// unchanged assigns to the same namespace.
func (t *captureTable) changeNamespaceElements(namespace string, pods []netip.Addr, unchanged map[netip.Addr]string, do func(*nftables.Set, []nftables.SetElement) error) error {
	jump := &expr.Verdict{Kind: expr.VerdictJump, Chain: t.namespaceChain(namespace).Name}
	for _, pod := range pods {
		if other, known := unchanged[pod]; known && other == namespace {
			continue
		}
		set := t.sets[mapNamespaces+"4"]
		if pod.Is6() {
			set = t.sets[mapNamespaces+"6"]
		}
		if err := do(set, []nftables.SetElement{{Key: pod.AsSlice(), VerdictData: jump}}); err != nil {
			return err
		}
	}
	return nil
}

func (t *captureTable) namespaceChain(namespace string) *nftables.Chain {
	return &nftables.Chain{Table: t.nftTable, Name: chainNamespacePrefix + namespace}
}

func podsByNamespace(namespaceByPod map[netip.Addr]string) map[string][]netip.Addr {
	out := map[string][]netip.Addr{}
	for pod, namespace := range namespaceByPod {
		out[namespace] = append(out[namespace], pod)
	}
	return out
}
