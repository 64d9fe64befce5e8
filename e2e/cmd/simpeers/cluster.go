//go:build ignore

package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"

	"golang.org/x/sync/errgroup"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/kube"
)

const concurrentJoins = 12

// cluster is what the simulated peers share.
type cluster struct {
	realNodes  []string
	stateDir   string
	config     config.Config
	log        *slog.Logger
	client     kubernetes.Interface
	nodes      *sharedWatch
	gossipKeys *kube.GossipKeys
	seeds      map[string][]netip.AddrPort // of the simulated peers
	peers      []*peer
}

func (c *cluster) isReal(node string) bool { return slices.Contains(c.realNodes, node) }

// connect starts the watches, and waits for the Nodes and the gossip keys.
func (c *cluster) connect(ctx context.Context, kubeconfig string) error {
	rest, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return err
	}
	rest.QPS, rest.ContentType = -1, "application/vnd.kubernetes.protobuf"
	if c.client, err = kubernetes.NewForConfig(rest); err != nil {
		return err
	}
	watch := kube.New(c.client, "", c.log)
	c.nodes = &sharedWatch{Nodes: watch}
	c.gossipKeys = kube.NewGossipKeys(c.log, c.client, "kith-system", nil, func(map[string]claim.Acceptance) {})
	startTasks(ctx, watch.Run, c.nodes.updateViews, c.gossipKeys.Run)
	for changed := c.gossipKeys.Changed(); ; <-changed {
		if _, err := c.gossipKeys.Keys(); err == nil {
			return watch.WaitSynced(ctx)
		}
	}
}

func (c *cluster) startPeers(ctx context.Context) error {
	for _, n := range c.nodes.List() {
		if !c.isReal(n.Name) {
			c.seeds[n.Name] = []netip.AddrPort{netip.AddrPortFrom(n.InternalIPs[0], c.config.Gossip.Port)}
			c.peers = append(c.peers, &peer{cluster: c, node: n, ip: n.InternalIPs[0], log: c.log.With("peer", n.Name)})
		}
	}
	if len(c.peers) == 0 {
		return errors.New("there is no Node to simulate")
	}
	for _, p := range c.peers {
		if err := p.open(); err != nil {
			return fmt.Errorf("open %s: %w", p.node.Name, err)
		}
	}
	c.joinGossip(ctx)
	for _, p := range c.peers {
		p.startEngine(ctx)
	}
	return nil
}

// joinGossip introduces the peers to each other, a few at a time. If all searched for the others at once, their exchanges
// would overload the shared cores, time out and be repeated.
func (c *cluster) joinGossip(ctx context.Context) {
	first := c.peers[0]
	first.members.Gossip.SetSeeds(c.seeds) // exempts the peers from the rate limit for unknown hosts
	for _, p := range c.peers[1:] {
		startTasks(ctx, p.members.Run)
		p.members.join(map[string][]netip.AddrPort{first.node.Name: c.seeds[first.node.Name], p.node.Name: nil})
	}
	startTasks(ctx, first.members.Run)
	// Each peer lacks only later ones. In reverse order, those know all members, so one round is enough.
	var joins errgroup.Group
	joins.SetLimit(concurrentJoins)
	for _, p := range slices.Backward(c.peers) {
		joins.Go(func() error { p.members.join(c.seeds); return nil })
	}
	exitOnError(joins.Wait())
}

func (c *cluster) serveSettled(w http.ResponseWriter, r *http.Request) {
	for _, p := range c.peers {
		if err := p.checkSettled(r.PathValue("node")); err != nil {
			http.Error(w, fmt.Sprintf("%s: %v", p.node.Name, err), http.StatusServiceUnavailable)
			return
		}
	}
}
