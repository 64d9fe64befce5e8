package preflight

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/overlay"
	overlaykube "github.com/kithnet/kith/overlay/kube"
)

// clusterFacts is the input of the checks, gathered from the API server and the nodes.
type clusterFacts struct {
	cfg              config.Config
	started          time.Time
	version          string
	addresses        overlay.ClusterAddresses
	nodes            []*node
	podIPs           map[netip.Addr]bool // of the pods that are not on the host network
	pluginDaemonSets []PluginDaemonSet
	// policies maps a resource, such as networkpolicies.networking.k8s.io, to the names of its objects.
	policies map[string][]string
	// installedConfig is the text in Kith's ConfigMap, and configChanged is when that was last written. Both are zero
	// if there is no ConfigMap.
	installedConfig string
	configChanged   time.Time
	lostFeatures    []lostFeature
}

type node struct {
	overlay.Node
	info     corev1.NodeSystemInfo
	hasAgent bool
	k3sArgs  string // value of k3sArgsAnnotation
	// agentReady and agentCreated describe the agent's pod.
	agentReady   bool
	agentCreated time.Time
	// pods lists the node's pods that have an IP on the pod network. podsOutsideCIDR is the number of those pods whose
	// IP is outside the node's pod CIDRs.
	pods            []string
	podsOutsideCIDR int

	facts      *nodetask.Facts
	inspectErr error
	factsDelay time.Duration // from the start of the preflight until facts arrived

	responderPod string
	probeResults []nodetask.Path
	// probeErr is why the node could not send probes, or could not respond to them.
	probeErr error
}

func (n *node) hasSupportedPlatform() bool {
	return n.info.OperatingSystem == "linux" && (n.info.Architecture == "amd64" || n.info.Architecture == "arm64")
}

func (n *node) isUnreachable() bool {
	return n.info.OperatingSystem == "" || errors.Is(n.inspectErr, nodepod.ErrNodeUnreachable)
}

func (c *clusterFacts) readCluster(ctx context.Context, client *cluster.Client) error {
	version, err := client.API.Discovery().ServerVersion()
	if err != nil {
		return fmt.Errorf("get the API server's version: %w", err)
	}
	c.version = version.GitVersion
	if c.addresses, err = overlaykube.ReadCluster(ctx, client.API); err != nil {
		return err
	}
	if c.pluginDaemonSets, err = PluginDaemonSets(ctx, client); err != nil {
		return err
	}
	c.readCiliumFeatures(ctx, client)
	return errors.Join(c.readNodes(ctx, client), c.readPolicies(ctx, client), c.readInstalledConfig(ctx, client))
}

func (c *clusterFacts) readInstalledConfig(ctx context.Context, client *cluster.Client) error {
	file, err := client.API.CoreV1().ConfigMaps(client.Namespace).Get(ctx, cluster.DaemonSetName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil
	} else if err != nil {
		return fmt.Errorf("read ConfigMap %s/%s: %w", client.Namespace, cluster.DaemonSetName, err)
	}
	c.installedConfig, c.configChanged = file.Data[path.Base(config.DefaultPath)], file.CreationTimestamp.Time
	for _, write := range file.ManagedFields {
		if write.Time != nil && write.Time.After(c.configChanged) {
			c.configChanged = write.Time.Time
		}
	}
	return nil
}

func (c *clusterFacts) readNodes(ctx context.Context, client *cluster.Client) error {
	nodes, err := client.AllNodes(ctx)
	if err != nil {
		return err
	}
	byName := map[string]*node{}
	for i := range nodes {
		n := &node{Node: overlaykube.ToMeshNode(&nodes[i]), info: nodes[i].Status.NodeInfo, k3sArgs: nodes[i].Annotations[k3sArgsAnnotation]}
		c.nodes, byName[n.Name] = append(c.nodes, n), n
	}
	c.podIPs = map[netip.Addr]bool{}
	return client.EachPod(ctx, "", func(p *corev1.Pod) {
		n := byName[p.Spec.NodeName]
		switch {
		case n == nil:
		case p.Namespace == client.Namespace && p.Labels["app.kubernetes.io/name"] == cluster.DaemonSetName:
			n.hasAgent, n.agentReady, n.agentCreated = true, cluster.PodReady(p), p.CreationTimestamp.Time
		case !p.Spec.HostNetwork && p.Status.PodIP != "":
			n.pods = append(n.pods, p.Namespace+"/"+p.Name)
			for _, podIP := range p.Status.PodIPs {
				ip, _ := netip.ParseAddr(podIP.IP)
				c.podIPs[ip] = true
			}
			ip, _ := netip.ParseAddr(p.Status.PodIP)
			if !slices.ContainsFunc(n.RequestedPodCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(ip) }) {
				n.podsOutsideCIDR++
			}
		}
	})
}

// ignoredPolicyResources returns the policy resources of other plugins, which Kith does not enforce.
func ignoredPolicyResources() (all []cluster.Resource) {
	for _, name := range []string{
		"cilium.io/v2/ciliumnetworkpolicies", "cilium.io/v2/ciliumclusterwidenetworkpolicies",
		"crd.projectcalico.org/v1/networkpolicies", "crd.projectcalico.org/v1/globalnetworkpolicies",
		"crd.antrea.io/v1beta1/networkpolicies", "crd.antrea.io/v1beta1/clusternetworkpolicies",
		"policy.networking.k8s.io/v1alpha1/adminnetworkpolicies", "policy.networking.k8s.io/v1alpha1/baselineadminnetworkpolicies",
	} {
		parts := strings.Split(name, "/")
		r := cluster.NewResource(parts[0], parts[2])
		r.Version = parts[1]
		all = append(all, r)
	}
	return all
}

func (c *clusterFacts) readPolicies(ctx context.Context, client *cluster.Client) error {
	resources := append(ignoredPolicyResources(), cluster.NetworkPolicies)
	if r, served, err := client.ServedClusterPolicies(ctx); err != nil {
		return err
	} else if served {
		resources = append(resources, r)
	}
	c.policies = map[string][]string{}
	for _, r := range resources {
		err := client.Each(ctx, r, func(u *unstructured.Unstructured) error {
			c.policies[r.String()] = append(c.policies[r.String()], path.Join(u.GetNamespace(), u.GetName()))
			return nil
		})
		if err != nil && !apierrors.IsNotFound(err) {
			return err
		}
	}
	return nil
}
