package config

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

// NodeTraffic configures which traffic to node IPs goes through the WireGuard tunnel. It applies to
// Config.EncryptPodsToNodes, to Config.EncryptNodes, and between sites (separate networks).
type NodeTraffic struct {
	// ExemptPorts are TCP ports whose traffic stays outside the tunnel, so that a node with a broken tunnel can still
	// reach the cluster.
	ExemptPorts []uint16
	// CIDRs contain the IPs of all nodes. It is empty if they are unknown.
	CIDRs []netip.Prefix
	// VirtualIPs are IPs that nodes serve without listing them in their Node status.
	VirtualIPs []netip.Prefix
}

// Migration describes the previous CNI plugin while a cluster moves to Kith.
type Migration struct {
	// Interfaces are the interfaces that carry the previous plugin's traffic between nodes.
	Interfaces []string
	// Nodes names the nodes that may still use the previous plugin.
	Nodes []string
}

// maxExemptPorts limits the length of ExemptPorts. Each port adds policy routing rules, which the kernel evaluates for
// every forwarded packet.
const maxExemptPorts = 32

// listDecoder returns a decoder for a YAML sequence, given the decoder for one item.
func listDecoder[T any](to *[]T, fix string, item func(*T) valueDecoder) valueDecoder {
	return func(node *yaml.Node) *valueError {
		if node.Kind != yaml.SequenceNode {
			return &valueError{node.Line, "is " + describeNode(node), fix}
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

func exemptPortsDecoder(to *[]uint16) valueDecoder {
	fix := fmt.Sprintf("use a list of at most %d TCP ports, such as [22, 6443]", maxExemptPorts)
	return func(node *yaml.Node) *valueError {
		if len(node.Content) > maxExemptPorts {
			return &valueError{node.Line, fmt.Sprintf("has %d entries", len(node.Content)), fix}
		}
		return listDecoder(to, fix, portDecoder)(node)
	}
}

// nameListDecoder returns a decoder for a list of names that must satisfy valid.
func nameListDecoder(to *[]string, fix string, valid func(string) bool) valueDecoder {
	return listDecoder(to, fix, func(name *string) valueDecoder {
		return scalarDecoder(name, fix, func(s string) (string, bool) { return s, valid(s) })
	})
}

func migrationInterfacesDecoder(to *[]string) valueDecoder {
	pattern := regexp.MustCompile(`^[\w.-]{1,15}$`)
	return nameListDecoder(to, "use a list of the previous plugin's interface names, such as [flannel.1]", func(s string) bool {
		return pattern.MatchString(s) && s != "lo" && !strings.HasPrefix(s, "kith")
	})
}

func nodeNamesDecoder(to *[]string) valueDecoder {
	return nameListDecoder(to, "use a list of Node names, such as [node-1, node-2]", regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,252}$`).MatchString)
}

func (p *parser) checkMigration() {
	if m := p.config.Migration; len(m.Nodes) > 0 && len(m.Interfaces) == 0 && len(p.errs) == 0 {
		p.addError(p.keyLines["migration.nodes"], "migration.nodes", "has no effect without migration.interfaces", "name the previous plugin's interface, such as [flannel.1]")
	}
}
