// Package cluster runs a lightweight test cluster: real Kubernetes nodes in Linux namespaces on one machine.
//
// Up takes a Spec and an artifacts.Set, and records all state in state.json in the cluster's directory, so that another
// process can open, modify and stop the cluster. Each node has a network namespace. The nodes are connected by a bridge
// in a separate namespace, the underlay, which also connects this machine (for kubectl) and an external host.
//
// Invariants:
//   - Down kills only recorded processes, and leaves nothing behind but the name's empty lock file.
//   - Clusters with different names are isolated from each other.
//   - No packet leaves a cluster through this machine, unless Spec.Open is set.
//
// Building the binaries and images is out of scope; see package artifacts.
package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/noproxy"
)

// CNI selects the network plugin to install.
type CNI string

// Stack selects the cluster's IP families.
type Stack string

// Proxy is a kube-proxy mode.
type Proxy string

const (
	Kith CNI = "kith" // the nodes start without a CNI plugin, ready for Install
	None CNI = "none" // no plugin is configured; the reference plugins are in /opt/cni/bin

	IPv4     Stack = "ipv4"
	IPv6     Stack = "ipv6"
	Dual     Stack = "dual"      // nodes, pods and Services have both families, IPv4 first
	DualIPv6 Stack = "dual-ipv6" // like Dual, but a node's first address is IPv6

	NFTables Proxy = "nftables"
	IPTables Proxy = "iptables" // uses Debian's iptables, which has the nftables backend
	IPVS     Proxy = "ipvs"     // only for Spec.GuestProxy, because the host's kernel may lack IPVS
)

// Spec describes the cluster to create.
type Spec struct {
	Name     string
	Nodes    int
	CNI      CNI
	Stack    Stack
	Proxy    Proxy    // defaults to NFTables, or to IPTables with the profile K3s or Kubernetes 1.30
	Topology Topology // defaults to Flat
	Profile  Profile
	Variant  artifacts.Variant // the Set must be of this variant
	Owner    Process           // once this process exits, the next Up may remove the cluster; zero keeps the cluster until Down
	// GuestProxy, if set, replaces Proxy on a node that MoveToSystemdGuest has moved.
	GuestProxy Proxy
	// PodRange, if set, replaces the IPv4 range of the pod CIDRs.
	PodRange netip.Prefix
	// SmallStateDisks gives each node a small file system for /var/lib/kith, so that FillStateDisk can fill it.
	SmallStateDisks bool
	// AuditAgentLists makes the API server log the agents' list requests, for AgentListRequests.
	AuditAgentLists bool
	// KonnectivityServer is the path of that program. If it is set, the API server reaches pods and kubelets only through
	// the Konnectivity agents that the test deploys.
	KonnectivityServer string
	// Open lets packets for any destination reach this machine, which is the nodes' default gateway and may forward
	// them. By default, only packets for MachineAddresses reach it.
	Open bool
}

// Cluster is a running or partially started cluster. Its exported fields are saved in state.json.
type Cluster struct {
	Spec
	Index   int           // selects the underlay subnet, 10.89.Index.0/24
	Set     artifacts.Set // the binaries and images that the nodes run
	Members []Node        // the nodes; the first also runs the control plane
	Host    Process       // the HTTP server process on the external host

	dir       string
	progress  io.Writer
	startTime time.Time
	nameLock  *os.File // nil unless Up returned this Cluster
}

// Node is one node of a cluster.
type Node struct {
	Name      string
	Addresses []netip.Addr // in the order of the kubelet's --node-ip
	Process   Process
	NAT       NAT // NAT type of the site's router; empty if the node is directly on the underlay
}

// Open loads the state of a running cluster. dir is the parent of all cluster directories.
func Open(dir, name string, progress io.Writer) (*Cluster, error) {
	c := &Cluster{dir: filepath.Join(dir, name), progress: progress, startTime: time.Now()}
	content, err := os.ReadFile(c.statePath())
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("cluster %s is not up: %w", name, err)
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(content, c); err != nil {
		return nil, fmt.Errorf("%s: %w", c.statePath(), err)
	}
	return c, noproxy.Exempt(underlayRange4, underlayRange6)
}

// Up starts a cluster. On failure it leaves the partial cluster for inspection; call Down to remove it. If an HTTP proxy
// is set, Up and Open add the node networks to this process's NO_PROXY.
//
// Up waits while another process owns a cluster of the same name. It fails if such a cluster has no owner.
func Up(ctx context.Context, dir string, spec Spec, set artifacts.Set, progress io.Writer) (*Cluster, error) {
	if spec.Proxy == "" {
		spec.Proxy = spec.defaultProxy()
	}
	if err := spec.validate(); err != nil {
		return nil, err
	}
	if err := noproxy.Exempt(underlayRange4, underlayRange6); err != nil {
		return nil, err
	}
	c := &Cluster{Spec: spec, Set: set, dir: filepath.Join(dir, spec.Name), progress: progress, startTime: time.Now()}
	if err := c.claimName(ctx); err != nil {
		return nil, err
	}
	for _, step := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"network", c.makeNetwork},
		{"certificates", c.makeCertificates},
		{"disks", c.mountStateDisks},
		{"node processes", c.startNodes},
		{"API server", c.waitAPI},
		{"add-ons", c.applyAddons},
		{"nodes registered", c.waitRegistered},
		{"hubs", c.annotateHubs},
		{"profile", c.applyProfile},
	} {
		if err := step.run(ctx); err != nil {
			return c, fmt.Errorf("%s of cluster %s: %w", step.name, c.Name, err)
		}
		c.logProgress("%s", step.name)
	}
	return c, nil
}

func (s Spec) validate() error {
	if !regexp.MustCompile(`^[a-z][a-z0-9]{0,7}$`).MatchString(s.Name) {
		return fmt.Errorf("cluster name %q: want a letter and up to seven letters or digits", s.Name)
	}
	if s.Nodes < 1 || s.Nodes > 100 {
		return fmt.Errorf("%d nodes: want 1 to 100", s.Nodes)
	}
	if s.CNI != Kith && s.CNI != None {
		return fmt.Errorf("CNI %q: want %s or %s", s.CNI, Kith, None)
	}
	if s.Stack != IPv4 && s.Stack != IPv6 && s.Stack != Dual && s.Stack != DualIPv6 {
		return fmt.Errorf("stack %q: want %s, %s, %s or %s", s.Stack, IPv4, IPv6, Dual, DualIPv6)
	}
	return errors.Join(s.Topology.validate(s.Stack), s.Proxy.validate(), s.Profile.validate(s.Stack))
}

func (s Spec) defaultProxy() Proxy {
	if s.Profile == K3s || s.Variant.Kubernetes == "1.30" { // the nftables mode is alpha in 1.30
		return IPTables
	}
	return NFTables
}

func (p Proxy) validate() error {
	if p != NFTables && p != IPTables {
		return fmt.Errorf("kube-proxy mode %q: want %s or %s", p, NFTables, IPTables)
	}
	return nil
}

func (c *Cluster) logProgress(format string, args ...any) {
	fmt.Fprintf(c.progress, "[%5.1fs] %s\n", time.Since(c.startTime).Seconds(), fmt.Sprintf(format, args...))
}

// save writes state.json atomically.
func (c *Cluster) save() error {
	content, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return err
	}
	tmp := c.statePath() + ".tmp"
	if err := os.WriteFile(tmp, content, 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, c.statePath())
}

func (c *Cluster) statePath() string { return filepath.Join(c.dir, "state.json") }
func (c *Cluster) imageDir() string  { return filepath.Join(c.dir, "images") }

// NodeDir returns a node's directory on the host. Its log subdirectory is the node's /var/log.
func (c *Cluster) NodeDir(name string) string { return filepath.Join(c.dir, "nodes", name) }

// Kubeconfig is the path of the administrator's kubeconfig.
func (c *Cluster) Kubeconfig() string { return filepath.Join(c.dir, "admin.conf") }

// PodCIDRs returns the cluster-wide pod CIDRs.
func (c *Cluster) PodCIDRs() []netip.Prefix {
	if c.Profile == K3s {
		return []netip.Prefix{netip.MustParsePrefix("10.42.0.0/16")}
	}
	return c.selectFamilies(cmp.Or(c.PodRange, netip.MustParsePrefix("10.244.0.0/16")), netip.MustParsePrefix("fd00:10:244::/56"))
}

func (c *Cluster) serviceCIDRs() []netip.Prefix {
	if c.Profile == K3s {
		return []netip.Prefix{netip.MustParsePrefix("10.43.0.0/16")}
	}
	return c.selectFamilies(netip.MustParsePrefix("10.96.0.0/16"), netip.MustParsePrefix("fd00:10:96::/112"))
}

func (c *Cluster) selectFamilies(v4, v6 netip.Prefix) []netip.Prefix {
	switch c.Stack {
	case IPv4:
		return []netip.Prefix{v4}
	case IPv6:
		return []netip.Prefix{v6}
	}
	return []netip.Prefix{v4, v6}
}

func (c *Cluster) nodeByName(name string) (*Node, error) {
	for i := range c.Members {
		if c.Members[i].Name == name {
			return &c.Members[i], nil
		}
	}
	return nil, fmt.Errorf("cluster %s has no node %q", c.Name, name)
}
