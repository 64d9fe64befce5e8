package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// ExposureCommand is the hidden command that prints an agentapi.HostExposure in an agent's container.
const ExposureCommand = "node-exposure"

// NodeFirewalls returns the NodeFirewall resource.
func NodeFirewalls() Resource { return KithResource(kinds.NodeFirewall) }

// ListNodeFirewalls returns the cluster's NodeFirewalls, as the agents interpret them.
func (c *Client) ListNodeFirewalls(ctx context.Context) (all []nodefirewall.NodeFirewall, err error) {
	err = c.Each(ctx, NodeFirewalls(), func(u *unstructured.Unstructured) error {
		all = append(all, nodefirewall.Parse(u))
		return nil
	})
	nodefirewall.ResumeAbandoned(all)
	return all, err
}

// Exposures queries the agents in parallel. failed[i] is the error of agents[i], and names its node.
func (c *Client) Exposures(ctx context.Context, agents []Agent) (all []agentapi.HostExposure, failed []error) {
	all, failed = make([]agentapi.HostExposure, len(agents)), make([]error, len(agents))
	var group errgroup.Group
	group.SetLimit(Concurrency)
	for i, a := range agents {
		group.Go(func() error {
			if err := c.RunOnAgent(ctx, a, &all[i], ExposureCommand); err != nil {
				failed[i] = fmt.Errorf("list the open ports of %s: %w", a.Node, err)
			}
			return nil
		})
	}
	_ = group.Wait() // the errors are in failed
	return all, failed
}

// CheckNewConnection returns nil if the API server serves NodeFirewalls over a new connection.
func (c *Client) CheckNewConnection(ctx context.Context) error {
	config := rest.CopyConfig(c.config)
	// A custom dialer keeps client-go from reusing a cached transport and its open connections.
	config.Dial = new(net.Dialer).DialContext
	httpClient, err := rest.HTTPClientFor(config)
	if err != nil {
		return err
	}
	defer utilnet.CloseIdleConnectionsFor(httpClient.Transport)
	client, err := metadata.NewForConfigAndClient(config, httpClient)
	if err == nil {
		_, err = client.Resource(NodeFirewalls().GroupVersionResource).List(ctx, metav1.ListOptions{Limit: 1})
	}
	return err
}

// FirewallVersion returns the nodefirewall.Version of the rules in the node's kernel.
func (n NodeStatus) FirewallVersion() string {
	if n.Report == nil || n.Report.NodeFirewall == nil {
		return ""
	}
	return cmp.Or(n.Report.NodeFirewall.Version, "unknown")
}

// APIServerHosts returns the host through which this client reaches the API server, and the one that kubeadm gives to
// joining nodes.
func (c *Client) APIServerHosts(ctx context.Context) (hosts []string) {
	servers := []string{c.config.Host}
	if info, err := c.API.CoreV1().ConfigMaps(metav1.NamespacePublic).Get(ctx, "cluster-info", metav1.GetOptions{}); err == nil {
		if config, err := clientcmd.Load([]byte(info.Data["kubeconfig"])); err == nil {
			for _, cluster := range config.Clusters {
				servers = append(servers, cluster.Server)
			}
		}
	}
	for _, server := range servers {
		if u, err := url.Parse(server); err == nil && u.Hostname() != "" && !slices.Contains(hosts, u.Hostname()) {
			hosts = append(hosts, u.Hostname())
		}
	}
	return hosts
}
