// Package peers benchmarks Kith against other NetworkPolicy agents, and against a node without any agent.
//
// [Up] prepares the cluster, and [Lab.Run] returns a [Table] with the median and range of each measurement. The package
// does not evaluate the results.
//
// Each contender has its own node in one local test cluster, so a run measures all of them within a few minutes on the
// same kernel. While one agent is measured under policy and pod changes, the others are suspended. Nodes without Kith
// use the reference CNI plugin ptp, which like Kith creates one veth per pod and no bridge. The "no agent" baseline is
// that plugin alone.
//
// [CrossNode] measures traffic between two nodes instead, against bare WireGuard.
package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/window"
)

const (
	clusterName = "compare"
	nodeLabel   = "kith.network/peer"
	// podMTU is Kith's pod MTU on a 1500-byte underlay. All nodes use it, because the segment size affects the CPU
	// cost.
	podMTU = 1440
)

// contender is a policy agent under test, or the baseline without an agent.
type contender struct {
	key        string // value of its node's label, and part of its pods' names
	name       string // column title in the table
	program    string // name of the agent's executable; empty for the baseline
	daemonSet  string // the agent's DaemonSet, as namespace/name
	node       string
	setupNote  string // footnote on how the agent's setup differs from its upstream manifest
	skipReason error  // why the contender is not measured, or nil
}

func allContenders() []*contender {
	return []*contender{
		{key: "none", name: "no agent"},
		{key: "kith", name: "Kith", program: "kith-agent", daemonSet: "kith-system/kith"},
		{key: "knp", name: "kube-network-policies " + artifacts.KubeNetworkPoliciesVersion[1:], program: "netpol", daemonSet: "kube-system/kube-network-policies"},
		{key: "kr", name: "kube-router " + artifacts.KubeRouterVersion[1:], program: "kube-router", daemonSet: "kube-system/kube-router"},
	}
}

// Lab is a cluster with one node for each contender.
type Lab struct {
	*cluster.Cluster
	client         kubernetes.Interface
	builder        *artifacts.Builder
	contenders     []*contender
	endpoints      map[string]*window.Endpoint // permanent pods by name
	excludedAgents []string                    // agent executables to leave out
	reusedCluster  bool                        // the cluster was already running, so Down leaves it up
}

// Up starts a cluster, or reuses a running one named "compare", and installs the contenders. without lists the
// executable names of agents to leave out.
func Up(ctx context.Context, b *artifacts.Builder, without []string) (*Lab, error) {
	l := &Lab{builder: b, excludedAgents: without, contenders: allContenders(), endpoints: map[string]*window.Endpoint{}}
	dir := filepath.Join(b.Cache, "run")
	if c, err := cluster.Open(dir, clusterName, b.Progress); err == nil && c.Owner == (cluster.Process{}) {
		l.Cluster, l.reusedCluster = c, true
	}
	archives, err := l.buildAgentImages(ctx)
	if err != nil {
		return l, err
	}
	if !l.reusedCluster {
		set, err := b.ClusterSet(ctx, artifacts.Tests)
		if err != nil {
			return l, err
		}
		spec := cluster.Spec{Name: clusterName, Nodes: len(l.contenders), CNI: cluster.None, Stack: cluster.IPv4, Owner: cluster.CurrentProcess()}
		if l.Cluster, err = cluster.Up(ctx, dir, spec, set, b.Progress); err != nil {
			return l, err
		}
	}
	for _, archive := range archives {
		if err := l.LoadImageArchive(ctx, archive); err != nil {
			return l, err
		}
	}
	return l, l.setUpContenders(ctx)
}

// Down removes the cluster, unless Up reused a running one.
func (l *Lab) Down() error {
	if l.Cluster == nil || l.reusedCluster {
		return nil
	}
	return l.Cluster.Down()
}

// buildAgentImages builds the agents' image archives and returns their paths. If the image of an agent other than Kith
// fails to build, that agent is left out.
func (l *Lab) buildAgentImages(ctx context.Context) ([]string, error) {
	var all []string
	for _, c := range l.contenders {
		if c.program == "" {
			continue
		}
		if slices.Contains(l.excludedAgents, c.program) {
			c.skipReason = errors.New("it was left out")
			continue
		}
		if c.key == "kith" {
			archive, err := l.builder.BuildKithImage(ctx)
			if err != nil {
				return nil, err
			}
			all = append(all, archive)
			continue
		}
		archive, err := l.builder.Image(ctx, c.program)
		if err != nil {
			l.builder.Logf("%s is not measured: %v", c.name, err)
			c.skipReason = err
			continue
		}
		all = append(all, archive)
	}
	return all, nil
}

// setUpContenders assigns each contender a node, and creates the agents, policies and pods.
func (l *Lab) setUpContenders(ctx context.Context) error {
	if err := l.prepareCluster(ctx); err != nil {
		return err
	}
	for i, c := range l.contenders {
		c.node = l.Members[i].Name
	}
	for _, step := range []struct {
		what string
		do   func(context.Context) error
	}{
		{"agents", l.installAgents}, {"policies", l.createPolicies}, {"pods", l.createPermanentPods},
	} {
		if err := step.do(ctx); err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		l.builder.Logf("ready: %s", step.what)
	}
	return nil
}

// prepareCluster connects to the API server, creates benchNamespace and removes CoreDNS, which would add background
// load.
func (l *Lab) prepareCluster(ctx context.Context) error {
	config, err := clientcmd.BuildConfigFromFlags("", l.Kubeconfig())
	if err != nil {
		return err
	}
	config.QPS, config.Burst = 500, 500
	if l.client, err = kubernetes.NewForConfig(config); err != nil {
		return err
	}
	if err := l.Apply(ctx, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+benchNamespace+"}\n"); err != nil {
		return err
	}
	_, err = l.Kubectl(ctx, "-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	return err
}

func (l *Lab) installAgents(ctx context.Context) error {
	for _, c := range l.contenders {
		if _, err := l.Kubectl(ctx, "label", "--overwrite", "node", c.node, nodeLabel+"="+c.key); err != nil {
			return err
		}
		if c.key != "kith" || c.skipReason != nil {
			if err := l.installPTPConfig(ctx, c.node); err != nil {
				return fmt.Errorf("interfaces of %s: %w", c.node, err)
			}
		}
		if c.program == "" || c.skipReason != nil {
			continue
		}
		manifest, err := l.agentManifest(c)
		if err != nil {
			return err
		}
		if err := l.Apply(ctx, manifest); err != nil {
			return fmt.Errorf("install %s: %w", c.name, err)
		}
	}
	for _, c := range l.contenders {
		if c.daemonSet == "" || c.skipReason != nil {
			continue
		}
		namespace, name := filepath.Split(c.daemonSet)
		_, err := l.Kubectl(ctx, "-n", filepath.Clean(namespace), "rollout", "status", "daemonset/"+name, "--timeout=180s")
		if err != nil && c.key == "kith" {
			return err
		}
		if c.skipReason = err; err == nil && c.key == "knp" {
			c.skipReason = l.ensureNFQueue(c)
		}
	}
	_, err := l.Kubectl(ctx, "wait", "--for=condition=Ready", "node", "--all", "--timeout=180s")
	return err
}

const ptpConflist = `{"cniVersion": "1.0.0", "name": "plain", "plugins": [{"type": "ptp", "mtu": %d,
  "ipam": {"type": "host-local", "ranges": [[{"subnet": %q}]], "routes": [{"dst": "0.0.0.0/0"}]}}]}
`

// installPTPConfig configures a node to use the reference CNI plugins ptp and host-local.
func (l *Lab) installPTPConfig(ctx context.Context, node string) error {
	cidr, err := l.awaitPodCIDR(ctx, node)
	if err != nil {
		return err
	}
	root, err := l.NodeRootDir(node)
	if err != nil {
		return err
	}
	dir := filepath.Join(root, "etc/cni/net.d")
	conflist := fmt.Appendf(nil, ptpConflist, podMTU, cidr)
	return errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, "10-plain.conflist"), conflist, 0o644))
}

func (l *Lab) awaitPodCIDR(ctx context.Context, node string) (string, error) {
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		n, err := l.client.CoreV1().Nodes().Get(ctx, node, metav1.GetOptions{})
		if err != nil {
			return "", err
		}
		if n.Spec.PodCIDR != "" {
			return n.Spec.PodCIDR, nil
		}
		if time.Since(start) > time.Minute {
			return "", errors.New("the node gets no pod CIDR")
		}
	}
}
