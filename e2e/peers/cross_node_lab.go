package peers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/nsenter"
	"github.com/kithnet/kith/e2e/window"
)

const crossNodeClusterName = "cross"

// wireGuardKind is the WireGuard implementation that all sides use.
type wireGuardKind string

const (
	kernelWireGuard wireGuardKind = "Kernel WireGuard"
	wireGuardGo     wireGuardKind = "Kith's build of wireguard-go"
)

// crossNodeLab is a cluster with two nodes for each side.
type crossNodeLab struct {
	*Lab
	sides     []*side
	wireGuard wireGuardKind
	kithImage string // path of the archive
}

func (l *crossNodeLab) up(ctx context.Context) (err error) {
	if _, err := kernelThreads(); err != nil {
		return err
	}
	if l.wireGuard, err = detectWireGuard(); err != nil {
		return err
	}
	for _, step := range []struct {
		what string
		do   func(context.Context) error
	}{
		{"images", l.buildImages}, {"cluster", l.startCluster}, {"sides", l.installSides}, {"pods", l.createSidePods},
		{"policies", l.awaitPolicies}, {"quiet nodes", l.suspendIdleComponents},
	} {
		if err := step.do(ctx); err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		l.builder.Logf("ready: %s", step.what)
	}
	return nil
}

// detectWireGuard makes the same choice as Kith's default configuration.
func detectWireGuard() (wireGuardKind, error) {
	ns, err := nsenter.New()
	if err != nil {
		return "", err
	}
	defer ns.Close()
	err = nsenter.Do(ns, func() error {
		return netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: netlink.LinkAttrs{Name: bareDevice}})
	})
	if errors.Is(err, unix.EOPNOTSUPP) {
		return wireGuardGo, nil
	}
	if err != nil {
		return "", fmt.Errorf("create a WireGuard device: %w", err)
	}
	return kernelWireGuard, nil
}

// forEachSide calls f concurrently for all sides.
func (l *crossNodeLab) forEachSide(ctx context.Context, f func(context.Context, *side) error) error {
	errs := make([]error, len(l.sides))
	var all sync.WaitGroup
	for i, s := range l.sides {
		all.Go(func() {
			if err := f(ctx, s); err != nil {
				errs[i] = fmt.Errorf("%s: %w", s.name, err)
			}
		})
	}
	all.Wait()
	return errors.Join(append(errs, ctx.Err())...)
}

func (l *crossNodeLab) buildImages(ctx context.Context) (err error) {
	if err := l.builder.EnsurePackages(ctx, "wireguard-tools"); err != nil {
		return err
	}
	if l.kithImage, err = l.builder.BuildKithImage(ctx); err != nil {
		return err
	}
	return l.forEachSide(ctx, func(ctx context.Context, s *side) (err error) {
		s.archive, err = s.image(ctx)
		return err
	})
}

func (l *crossNodeLab) startCluster(ctx context.Context) error {
	if err := l.startNodes(ctx, 2*len(l.sides)); err != nil {
		return err
	}
	for i, s := range l.sides {
		s.nodes = l.Members[2*i : 2*i+2]
	}
	return nil
}

// startNodes starts the nodes, and applies Kith's manifest, whose namespace and permissions other sides use too.
func (l *crossNodeLab) startNodes(ctx context.Context, count int) error {
	set, err := l.builder.ClusterSet(ctx, artifacts.Tests)
	if err != nil {
		return err
	}
	name := cmp.Or(os.Getenv("KITH_E2E_NAME"), crossNodeClusterName)
	spec := cluster.Spec{Name: name, Nodes: count, CNI: cluster.None, Stack: cluster.IPv4, Owner: cluster.CurrentProcess()}
	if l.Cluster, err = cluster.Up(ctx, filepath.Join(l.builder.Cache, "run"), spec, set, l.builder.Progress); err != nil {
		return err
	}
	manifest, err := kithManifest(filepath.Dir(l.builder.Module), kithSide)
	if err != nil {
		return err
	}
	return errors.Join(l.prepareCluster(ctx), l.Apply(ctx, manifest))
}

func (l *crossNodeLab) installSides(ctx context.Context) error {
	return l.forEachSide(ctx, l.installSide)
}

func (l *crossNodeLab) installSide(ctx context.Context, s *side) error {
	for _, n := range s.nodes {
		if err := l.importImage(n.Name, s.archive); err != nil {
			return err
		}
		if _, err := l.Kubectl(ctx, "label", "--overwrite", "node", n.Name, nodeLabel+"="+s.key); err != nil {
			return err
		}
	}
	return s.install(ctx, s)
}

// importImage imports an image archive into one node.
func (l *crossNodeLab) importImage(node, archive string) error {
	file, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer file.Close()
	cmd, err := l.NodeCommand(node, "ctr", "-n", "k8s.io", "images", "import", "-")
	if err != nil {
		return err
	}
	cmd.Stdin = file
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("import %s on %s: %w: %s", filepath.Base(archive), node, err, out)
	}
	return nil
}

// createSidePods creates the policies and each side's pods.
func (l *crossNodeLab) createSidePods(ctx context.Context) error {
	if err := l.submitPolicies(ctx, clientPolicy(), ingressPolicy("server", roleServer, roleClient)); err != nil {
		return err
	}
	var groups []podGroup
	for _, s := range l.sides {
		groups = append(groups, podGroup{s.nodes[0].Name, s.key, []string{roleClient, rolePlainClient}}, podGroup{s.nodes[1].Name, s.key, []string{roleServer}})
	}
	err := l.createEndpoints(ctx, groups)
	for _, s := range l.sides {
		s.client, s.server = l.endpoints[roleClient+"-"+s.key], l.endpoints[roleServer+"-"+s.key]
	}
	return err
}

// awaitPolicies waits until each client reaches its server. On a side with a policy agent, both pods must also be
// isolated, because a side that enforces nothing would look faster.
func (l *crossNodeLab) awaitPolicies(ctx context.Context) error {
	return l.forEachSide(ctx, func(ctx context.Context, s *side) (err error) {
		for start := time.Now(); ctx.Err() == nil && time.Since(start) < podTimeout; time.Sleep(100 * time.Millisecond) {
			if err = s.checkPolicies(l.endpoints[rolePlainClient+"-"+s.key]); err == nil {
				return nil
			}
		}
		return err
	})
}

func (s *side) checkPolicies(deniedClient *window.Endpoint) error {
	if _, err := echoTCP(s.client, s.server, 0); err != nil {
		return err
	}
	for _, from := range [][2]*window.Endpoint{{deniedClient, s.server}, {s.server, s.client}} {
		if _, err := echoTCP(from[0], from[1], 0); (err != nil) != s.runsKith {
			return fmt.Errorf("connect %s → %s, which only a policy agent forbids: got error %v", from[0].Address, from[1].Address, err)
		}
	}
	return nil
}

// suspendIdleComponents suspends the Kubernetes components that the measurement does not need, because they would
// compete for the host's cores. It then removes the bare side's rules, which nothing can restore now, and finds each
// side's processes.
func (l *crossNodeLab) suspendIdleComponents(ctx context.Context) error {
	// The kernel truncates a process's name to 15 characters.
	errs := []error{l.Signal(l.Members[0].Name, "kube-controller", unix.SIGSTOP), l.Signal(l.Members[0].Name, "kube-scheduler", unix.SIGSTOP)}
	for _, n := range l.Members {
		for _, program := range []string{"kubelet", "kube-proxy"} {
			errs = append(errs, l.Signal(n.Name, program, unix.SIGSTOP))
		}
	}
	return errors.Join(append(errs, l.forEachSide(ctx, func(_ context.Context, s *side) error {
		var programs []string
		if s.runsKith {
			programs = append(programs, "kith-agent")
		}
		if l.wireGuard == wireGuardGo {
			programs = append(programs, "kith-wireguard")
		}
		for _, n := range s.nodes {
			if s.key == bareSide {
				if _, err := l.ExecOutput(n.Name, "nft", "flush ruleset"); err != nil {
					return err
				}
			}
			for _, program := range programs {
				pids, err := l.Processes(n.Name, program)
				if err != nil || len(pids) == 0 {
					return errors.Join(fmt.Errorf("found no %s on %s", program, n.Name), err)
				}
				s.pids = append(s.pids, pids...)
			}
		}
		return nil
	}))...)
}
