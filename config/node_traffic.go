package config

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

// NodeTraffic configures which traffic to node addresses uses the mesh, between sites and with EncryptNodes.
type NodeTraffic struct {
	// ExemptPorts are TCP ports that stay outside the tunnel, so that a node can always rejoin.
	ExemptPorts []uint16
	// CIDRs contain the addresses of all nodes; empty: unknown.
	CIDRs []netip.Prefix
	// VirtualIPs are addresses that nodes serve without listing them in their status.
	VirtualIPs []netip.Prefix
}

// Migration describes the previous CNI plugin while a cluster moves to Kith.
type Migration struct {
	// Interfaces carry that plugin's traffic between nodes.
	Interfaces []string
	// Nodes may still use that plugin.
	Nodes []string
}

// maxExemptPorts limits the routing rules that every forwarded packet is compared with.
const maxExemptPorts = 32

// list reads a sequence with the reader of one item.
func list[T any](to *[]T, fix string, item func(*T) reader) reader {
	return func(node *yaml.Node) *problem {
		if node.Kind != yaml.SequenceNode {
			return &problem{node.Line, "is " + kind(node), fix}
		}
		var all []T
		for _, content := range node.Content {
			var value T
			if problem := item(&value)(content); problem != nil {
				return problem
			}
			all = append(all, value)
		}
		*to = all
		return nil
	}
}

func exemptPorts(to *[]uint16) reader {
	fix := fmt.Sprintf("use a list of at most %d TCP ports, such as [22, 6443]", maxExemptPorts)
	return func(node *yaml.Node) *problem {
		if len(node.Content) > maxExemptPorts {
			return &problem{node.Line, fmt.Sprintf("has %d entries", len(node.Content)), fix}
		}
		return list(to, fix, port)(node)
	}
}

// names reads a list of names that match a pattern.
func names(to *[]string, fix string, valid func(string) bool) reader {
	return list(to, fix, func(name *string) reader {
		return scalar(name, fix, func(s string) (string, bool) { return s, valid(s) })
	})
}

func foreignInterfaces(to *[]string) reader {
	pattern := regexp.MustCompile(`^[\w.-]{1,15}$`)
	return names(to, "use a list of the previous plugin's interface names, such as [flannel.1]", func(s string) bool {
		return pattern.MatchString(s) && s != "lo" && !strings.HasPrefix(s, "kith")
	})
}

func nodeNames(to *[]string) reader {
	return names(to, "use a list of Node names, such as [node-1, node-2]", regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,252}$`).MatchString)
}

func (p *parser) checkMigration() {
	if m := p.config.Migration; len(m.Nodes) > 0 && len(m.Interfaces) == 0 && len(p.errs) == 0 {
		p.fail(p.lines["migration.nodes"], "migration.nodes", "has no effect without migration.interfaces", "name the previous plugin's interface, such as [flannel.1]")
	}
}
