package cni

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	"github.com/containernetworking/cni/pkg/types"
)

// HostPort is a port of the node that is forwarded to a pod.
type HostPort struct {
	// Protocol is tcp, udp or sctp.
	Protocol string
	// HostIP is the node IP on which the port is exposed. The zero value means all of the node's IPs.
	HostIP              netip.Addr
	Port, ContainerPort uint16
}

// String formats the host port and protocol, as in "8080/TCP".
func (p HostPort) String() string { return fmt.Sprintf("%d/%s", p.Port, strings.ToUpper(p.Protocol)) }

// ReservedPort is a port of the node on which Kith listens.
type ReservedPort struct {
	Protocol string
	Port     uint16
	// ConfigKey is the key in Kith's configuration that changes this port.
	ConfigKey string
}

// ReservedPorts are the ports that pods may not use as host ports, because the hostPort's DNAT rule would capture
// Kith's own traffic.
type ReservedPorts []ReservedPort

// ConfigKey returns the configuration key that reserves a host port, or "" if pods may use it.
func (all ReservedPorts) ConfigKey(p HostPort) string {
	for _, r := range all {
		if r.Port == p.Port && strings.EqualFold(r.Protocol, p.Protocol) {
			return r.ConfigKey
		}
	}
	return ""
}

// checkHostPorts returns an error if the request's port mappings or the pod's spec use a reserved port as a hostPort.
func checkHostPorts(ctx context.Context, d Deps, r Request) error {
	ports := r.Config.mappedPorts()
	if len(ports) == 0 && d.HostPorts != nil {
		var err error
		if ports, err = d.HostPorts(ctx, r.Pod); err != nil {
			return fmt.Errorf("read the host ports of pod %s/%s: %w", r.Pod.Namespace, r.Pod.Name, err)
		}
	}
	for _, port := range ports {
		if setting := d.ReservedPorts.ConfigKey(port); setting != "" {
			return types.NewError(types.ErrInvalidNetworkConfig, fmt.Sprintf("hostPort %s is used by Kith", port),
				"use another hostPort, or change "+setting+" in Kith's configuration")
		}
	}
	return nil
}

// mappedPorts returns the protocol and host port of each port mapping that the runtime has passed.
func (c NetConf) mappedPorts() (ports []HostPort) {
	for _, d := range c.Delegates {
		var mappings []struct {
			HostPort uint16
			Protocol string
		}
		if json.Unmarshal(d.RuntimeConfig["portMappings"], &mappings) != nil {
			continue // not the portmap delegate, or malformed mappings that portmap will reject
		}
		for _, m := range mappings {
			ports = append(ports, HostPort{Protocol: m.Protocol, Port: m.HostPort})
		}
	}
	return ports
}
