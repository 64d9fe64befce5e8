// Command flanneld runs flannel's VXLAN backend on one node, for the migration tests.
//
// The command only connects flannel's packages, which create the devices, routes, iptables rules and Node annotations.
// It stands in for flannel's released daemon, whose imports include cloud SDKs that not every module proxy serves. It
// takes the node's name from NODE_NAME, always masquerades, and leaves the node's network in place when it exits.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync"

	"github.com/flannel-io/flannel/pkg/backend"
	"github.com/flannel-io/flannel/pkg/backend/vxlan"
	"github.com/flannel-io/flannel/pkg/ipmatch"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/flannel-io/flannel/pkg/subnet/kube"
	"github.com/flannel-io/flannel/pkg/trafficmngr/iptables"
)

// These values are those of a default installation of flannel.
const (
	annotationPrefix = "flannel.alpha.coreos.com"
	configPath       = "/etc/kube-flannel/net-conf.json"
	subnetPath       = "/run/flannel/subnet.env"
	resyncSeconds    = 5
)

func main() {
	log.Fatal(run(context.Background()))
}

// run sets up the node, and then follows the other Nodes. It returns only on failure.
func run(ctx context.Context) error {
	const setNetworkCondition, masquerade = true, true
	subnets, err := kube.NewSubnetManager(ctx, "", "", annotationPrefix, configPath, setNetworkCondition)
	if err != nil {
		return fmt.Errorf("watch the Nodes: %w", err)
	}
	config, err := subnets.GetNetworkConfig(ctx)
	if err != nil {
		return fmt.Errorf("read %s: %w", configPath, err)
	}
	network, err := createNetwork(ctx, subnets, config)
	if err != nil {
		return fmt.Errorf("create the VXLAN devices: %w", err)
	}
	own := network.Lease()
	if err := keepRules(ctx, config, own); err != nil {
		return fmt.Errorf("add the iptables rules: %w", err)
	}
	if err := subnets.CompleteLease(ctx, own, new(sync.WaitGroup)); err != nil {
		return fmt.Errorf("set the Node's network condition: %w", err)
	}
	// The pod's startup probe waits for this file, so the file comes last.
	if err := subnets.HandleSubnetFile(subnetPath, config, masquerade, own.Subnet, own.IPv6Subnet, network.MTU()); err != nil {
		return fmt.Errorf("write %s: %w", subnetPath, err)
	}
	network.Run(ctx)
	return errors.New("the VXLAN backend has stopped")
}

// createNetwork creates a VXLAN device for each IP family, on the interface of the default route.
func createNetwork(ctx context.Context, subnets subnet.Manager, config *subnet.Config) (backend.Network, error) {
	families, err := ipmatch.GetIPFamily(config.EnableIPv4, config.EnableIPv6)
	if err != nil {
		return nil, err
	}
	underlay, err := ipmatch.LookupExtIface("", "", "", families, ipmatch.PublicIPOpts{})
	if err != nil {
		return nil, err
	}
	tunnels, err := vxlan.New(subnets, underlay)
	if err != nil {
		return nil, err
	}
	return tunnels.RegisterNetwork(ctx, new(sync.WaitGroup), config)
}

// keepRules adds the rules that forward and masquerade pod traffic, and restores the rules in the background.
func keepRules(ctx context.Context, config *subnet.Config, own *lease.Lease) error {
	const disableRandomFully = false
	var rules iptables.IPTablesManager
	if err := rules.Init(ctx); err != nil {
		return err
	}
	v4, v6 := config.Network, config.IPv6Network
	rules.SetupAndEnsureForwardRules(ctx, v4, v6, resyncSeconds)
	// A test node never changes its CIDRs, so the previous CIDRs equal the current ones.
	return rules.SetupAndEnsureMasqRules(ctx, v4, own.Subnet, v4, v6, own.IPv6Subnet, v6, own, resyncSeconds, disableRandomFully)
}
