package meshscale

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/e2e/internal/nsenter"
	"github.com/kithnet/kith/e2e/internal/scale"
)

// node is a node of the mesh, and a client of its agent.
type node struct {
	*scale.Node
	client *http.Client
}

// newNode adds a node with a permanent neighbor entry for each other node. The kernel has one neighbor table for all
// namespaces, and its default limit of 1,024 dynamic entries would be reached at 33 nodes.
func (m *mesh) newNode(ctx context.Context, index int) (*node, error) {
	n, err := m.cluster.AddNode(ctx, index)
	if err != nil {
		return nil, err
	}
	commands := []string{"link set eth0 address " + macAddress(index)}
	for other := range m.Cluster.Nodes {
		if other != index {
			commands = append(commands, fmt.Sprintf("neighbor replace %s lladdr %s dev eth0 nud permanent", m.cluster.NodeIP(other), macAddress(other)))
		}
	}
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", n.Socket) }
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}
	return &node{n, client}, nsenter.Do(n.Netns, func() error { return scale.RunIP(ctx, commands...) })
}

func (n *node) meshIP() netip.Addr { return n.PodCIDR.Addr().Next() }

func macAddress(index int) string { return fmt.Sprintf("02:00:00:00:00:%02x", index) }

// call sends a request to the agent's socket, and decodes the response into result.
func (n *node) call(ctx context.Context, method, path string, result any) error {
	request, err := http.NewRequestWithContext(ctx, method, "http://agent"+path, nil)
	if err != nil {
		return err
	}
	response, err := n.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return errors.Join(err, fmt.Errorf("%s %s on %s: %s: %s", method, path, n.Name, response.Status, body))
	}
	return json.Unmarshal(body, result)
}

func (n *node) status(ctx context.Context) (s status, err error) {
	err = n.call(ctx, http.MethodGet, "/v1/status", &s)
	return s, err
}

// usage is the resources that a node has used. The bytes and packets are all that arrived on its underlay interface:
// gossip, tunnel packets and API responses, with their headers.
type usage struct {
	agentCPU, wireGuardCPU float64 // seconds
	bytes, packets         float64
	sentBytes              float64
}

func (u usage) minus(o usage) usage {
	return usage{u.agentCPU - o.agentCPU, u.wireGuardCPU - o.wireGuardCPU, u.bytes - o.bytes, u.packets - o.packets, u.sentBytes - o.sentBytes}
}

func meanUsage(nodes []*node) (mean usage, err error) {
	count := float64(len(nodes))
	for _, n := range nodes {
		agent, wireGuard, errCPU := n.CPUTime()
		port, errPort := netlink.LinkByName(n.Port)
		if err := errors.Join(errCPU, errPort); err != nil {
			return usage{}, fmt.Errorf("read the usage of %s: %w", n.Name, err)
		}
		mean.agentCPU += agent.Seconds() / count
		mean.wireGuardCPU += wireGuard.Seconds() / count
		// The node receives what its bridge port sends.
		mean.bytes += float64(port.Attrs().Statistics.TxBytes) / count
		mean.packets += float64(port.Attrs().Statistics.TxPackets) / count
		mean.sentBytes += float64(port.Attrs().Statistics.RxBytes) / count
	}
	return mean, nil
}

// tunnelPackets returns how many packets the node's WireGuard devices have sent, and dropped instead of sending.
func (n *node) tunnelPackets() (sent, dropped uint64, err error) {
	err = nsenter.Do(n.Netns, func() error {
		for _, name := range []string{"kith0", "kith1"} {
			link, err := netlink.LinkByName(name)
			if err != nil {
				return fmt.Errorf("read the counters of %s on %s: %w", name, n.Name, err)
			}
			sent += link.Attrs().Statistics.TxPackets
			dropped += link.Attrs().Statistics.TxDropped
		}
		return nil
	})
	return sent, dropped, err
}
