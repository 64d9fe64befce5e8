package config

import (
	"fmt"
	"log/slog"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/internal/config/configvalues"
)

// The range of underlay.mtu. The minimum is IPv6's minimum MTU, which VPNs such as Tailscale use.
const (
	minMTU = 1280
	maxMTU = 65535
)

// maxRunDirLen keeps the path of a socket in RunDir within the kernel's limit of 107 bytes.
const maxRunDirLen = 80

// valueError describes an invalid value and how to fix it.
type valueError struct {
	line         int
	problem, fix string
}

// valueDecoder validates a YAML value and stores it in one field of a Config.
type valueDecoder func(*yaml.Node) *valueError

// decoders returns the decoder of every key, by dotted path. The decoders write to c.
func (c *Config) decoders() map[string]valueDecoder {
	return map[string]valueDecoder{
		"logLevel":                 logLevelDecoder(&c.LogLevel),
		"underlay.family":          enumDecoder(&c.Underlay.Family, FamilyAuto, FamilyIPv4, FamilyIPv6),
		"underlay.interface":       interfacePatternDecoder(&c.Underlay.Interface),
		"underlay.cidrs":           cidrListDecoder(&c.Underlay.CIDRs),
		"underlay.reaches":         routeTargetDecoder(&c.Underlay.Reaches),
		"underlay.mtu":             numberOrWordDecoder(&c.Underlay.MTU, "auto", minMTU, maxMTU),
		"wireguard.port":           wireguardPortDecoder(&c.WireGuard.Port),
		"wireguard.implementation": enumDecoder(&c.WireGuard.Implementation, ImplementationAuto, ImplementationKernel, ImplementationUserspace),
		"wireguard.rotation":       rotationIntervalDecoder(&c.WireGuard.Rotation),
		"wireguard.presharedKeys":  boolDecoder(&c.WireGuard.PresharedKeys),
		"gossip.port":              portDecoder(&c.Gossip.Port),
		"probe.port":               portDecoder(&c.Probe.Port),
		"announce.port":            portDecoder(&c.Announce.Port),
		"health.port":              portDecoder(&c.Health.Port),
		"metrics.address":          listenAddressDecoder(&c.Metrics.Address),
		"metrics.pprof":            boolDecoder(&c.Metrics.Pprof),
		"policy.maxElements":       elementLimitDecoder(&c.Policy.MaxElements),
		"holdSigningKeys":          boolDecoder(&c.HoldSigningKeys),
		"connections.newPerSecond": numberOrWordDecoder(&c.Connections.NewPerSecond, "off", minNewConnsPerSecond, maxNewConnsPerSecond),
		"connections.resetAfter":   resetDelayDecoder(&c.Connections.ResetAfter),
		"flows.record":             enumDecoder(&c.Flows.Record, RecordAll, RecordDenied),
		"flows.history":            boolDecoder(&c.Flows.History),
		"flows.memoryMiB":          numberOrWordDecoder(&c.Flows.MemoryMiB, "off", minFlowMemoryMiB, maxFlowMemoryMiB),
		"flows.events":             boolDecoder(&c.Flows.Events),
		"flows.exportFirewall":     boolDecoder(&c.Flows.ExportFirewall),
		"flows.export":             enumDecoder(&c.Flows.Export, ExportOff, ExportDenied, ExportAll),
		"policy.nameServers":       ipListDecoder(&c.Policy.NameServers),
		"policy.offload":           boolDecoder(&c.Policy.Offload),
		"policy.tenantAudit":       invertedBoolDecoder(&c.Policy.IgnoreTenantAudit),
		"policy.directDigests":     digestModeDecoder(&c.Policy),

		"policy.reopenManagementAfter": reopenDelayDecoder(&c.Policy.ReopenManagementAfter),

		"policy.conntrackMarkMask": markMaskDecoder(&c.Policy.ConntrackMarkMask),
		"masquerade":               boolDecoder(&c.Masquerade),
		"podCIDRs":                 cidrListDecoder(&c.PodCIDRs),
		"nonMasqueradeCIDRs":       cidrListDecoder(&c.NonMasqueradeCIDRs),
		"encryptPodsToNodes":       boolDecoder(&c.EncryptPodsToNodes),
		"encryptNodes":             boolDecoder(&c.EncryptNodes),
		"honorForwardRules":        boolDecoder(&c.HonorForwardRules),
		"bootProtection":           boolDecoder(&c.BootProtection),
		"nodeTraffic.exemptPorts":  exemptPortsDecoder(&c.NodeTraffic.ExemptPorts),
		"nodeTraffic.cidrs":        cidrListDecoder(&c.NodeTraffic.CIDRs),
		"nodeTraffic.virtualIPs":   cidrListDecoder(&c.NodeTraffic.VirtualIPs),
		"migration.interfaces":     migrationInterfacesDecoder(&c.Migration.Interfaces),
		"migration.nodes":          nodeNamesDecoder(&c.Migration.Nodes),
		"cni.binDir":               dirDecoder(&c.CNI.BinDir),
		"cni.confDir":              dirDecoder(&c.CNI.ConfDir),
		"stateDir":                 dirDecoder(&c.StateDir),
		"runDir":                   runDirDecoder(&c.RunDir),
	}
}

// scalarDecoder returns a decoder that parses a YAML scalar with parse. fix is the advice in its errors.
func scalarDecoder[T any](to *T, fix string, parse func(string) (T, bool)) valueDecoder {
	return func(node *yaml.Node) *valueError {
		if node.Kind != yaml.ScalarNode {
			return &valueError{node.Line, "is " + describeNode(node), fix}
		}
		v, ok := parse(node.Value)
		if !ok {
			return &valueError{node.Line, fmt.Sprintf("%q is not valid", node.Value), fix}
		}
		*to = v
		return nil
	}
}

func enumDecoder[T ~string](to *T, all ...T) valueDecoder {
	names := make([]string, len(all))
	for i, v := range all {
		names[i] = string(v)
	}
	return scalarDecoder(to, "use one of "+strings.Join(names, ", "), func(s string) (T, bool) {
		return T(s), slices.Contains(all, T(s))
	})
}

func logLevelDecoder(to *slog.Level) valueDecoder {
	levels := map[string]slog.Level{
		"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError,
	}
	return scalarDecoder(to, "use one of debug, info, warn, error", func(s string) (slog.Level, bool) {
		level, ok := levels[s]
		return level, ok
	})
}

func boolDecoder(to *bool) valueDecoder {
	return scalarDecoder(to, "use true or false", func(s string) (bool, bool) {
		isTrue := slices.Contains([]string{"true", "True", "TRUE"}, s)
		return isTrue, isTrue || slices.Contains([]string{"false", "False", "FALSE"}, s)
	})
}

func digestModeDecoder(to *Policy) valueDecoder {
	return func(node *yaml.Node) *valueError {
		if node.Kind == yaml.ScalarNode && node.Value == "auto" {
			return nil
		}
		if problem := boolDecoder(&to.DirectDigests)(node); problem != nil {
			problem.fix = "use auto, true or false"
			return problem
		}
		to.AnnotatedDigests = !to.DirectDigests
		return nil
	}
}

// invertedBoolDecoder returns a decoder that stores the opposite of the key's value.
func invertedBoolDecoder(to *bool) valueDecoder {
	return func(node *yaml.Node) *valueError {
		var value bool
		if problem := boolDecoder(&value)(node); problem != nil {
			return problem
		}
		*to = !value
		return nil
	}
}

func portDecoder(to *uint16) valueDecoder {
	return scalarDecoder(to, "use a port from 1 to 65535", func(s string) (uint16, bool) {
		n, err := strconv.ParseUint(s, 10, 16)
		return uint16(n), err == nil && n > 0
	})
}

// listenAddressDecoder accepts "off" or IP:port. The IP must exist on every node, so it is usually the wildcard
// address.
func listenAddressDecoder(to *netip.AddrPort) valueDecoder {
	return scalarDecoder(to, "use off, or an address and a port, such as 0.0.0.0:7951", func(s string) (netip.AddrPort, bool) {
		if s == "off" {
			return netip.AddrPort{}, true
		}
		at, err := netip.ParseAddrPort(s)
		return at, err == nil && at.Port() > 0 && !at.Addr().Is4In6()
	})
}

func elementLimitDecoder(to *int) valueDecoder {
	return scalarDecoder(to, fmt.Sprintf("use a number from %d to %d", configvalues.MinElementLimit, configvalues.MaxElementLimit), func(s string) (int, bool) {
		n, err := strconv.Atoi(s)
		return n, err == nil && configvalues.MinElementLimit <= n && n <= configvalues.MaxElementLimit
	})
}

// The range of connections.newPerSecond. A pod needs at least the minimum rate to start up, and a rate above the
// maximum would have no effect.
const (
	minNewConnsPerSecond = 10
	maxNewConnsPerSecond = 1_000_000
)

// numberOrWordDecoder returns a decoder for a number from low to high. It decodes word, such as "off", as zero.
func numberOrWordDecoder[T int | uint32](to *T, word string, low, high int) valueDecoder {
	return scalarDecoder(to, fmt.Sprintf("use %s, or a number from %d to %d", word, low, high), func(s string) (T, bool) {
		if s == word {
			return 0, true
		}
		n, err := strconv.Atoi(s)
		return T(n), err == nil && low <= n && n <= high
	})
}

// The range of flows.memoryMiB. A smaller buffer would not even fit the repeated flows that are being merged into
// records.
const (
	minFlowMemoryMiB = 8
	maxFlowMemoryMiB = 1024
)

// wireguardPortDecoder accepts a port up to 65534, because the second WireGuard device uses the next port.
func wireguardPortDecoder(to *uint16) valueDecoder {
	return scalarDecoder(to, "use a port from 1 to 65534; the next port is also used", func(s string) (uint16, bool) {
		n, err := strconv.ParseUint(s, 10, 16)
		return uint16(n), err == nil && n > 0 && n < 65535
	})
}

// minRotationInterval is the minimum of wireguard.rotation. It gives each new WireGuard key enough time to reach all
// nodes.
const minRotationInterval = 10 * time.Minute

func rotationIntervalDecoder(to *time.Duration) valueDecoder {
	return scalarDecoder(to, "use off, or a duration of at least 10m, such as 168h", func(s string) (time.Duration, bool) {
		if s == "off" {
			return 0, true
		}
		d, err := time.ParseDuration(s)
		return d, err == nil && d >= minRotationInterval
	})
}

func resetDelayDecoder(to *time.Duration) valueDecoder {
	return scalarDecoder(to, "use off, or a duration from 1s to 1h, such as 30s", func(s string) (time.Duration, bool) {
		if s == "off" {
			return 0, true
		}
		d, err := time.ParseDuration(s)
		return d, err == nil && d >= time.Second && d <= time.Hour
	})
}

func reopenDelayDecoder(to *time.Duration) valueDecoder {
	return scalarDecoder(to, "use a duration from 30s to 24h, such as 10m", func(s string) (time.Duration, bool) {
		d, err := time.ParseDuration(s)
		return d, err == nil && d >= 30*time.Second && d <= 24*time.Hour
	})
}

func interfacePatternDecoder(to *string) valueDecoder {
	return scalarDecoder(to, "use auto, the name of an interface, or a regular expression for the whole name, such as eth1|ens.*", func(s string) (string, bool) {
		if s == "auto" {
			return "", true
		}
		_, err := regexp.Compile(s)
		return s, err == nil && s != "" && !strings.HasPrefix(s, "kith")
	})
}

func routeTargetDecoder(to *string) valueDecoder {
	return scalarDecoder(to, "use auto, api-server, or an address such as 192.0.2.1", func(s string) (string, bool) {
		if s == "auto" {
			return "", true
		}
		_, isAddress := parseAddress(s)
		return s, isAddress || s == ReachesAPIServer
	})
}

func dirDecoder(to *string) valueDecoder {
	return scalarDecoder(to, "use an absolute path without .. or a trailing slash", func(s string) (string, bool) {
		return s, isCleanAbsDir(s)
	})
}

func runDirDecoder(to *string) valueDecoder {
	fix := fmt.Sprintf("use an absolute path of at most %d bytes without .. or a trailing slash", maxRunDirLen)
	return scalarDecoder(to, fix, func(s string) (string, bool) {
		return s, isCleanAbsDir(s) && len(s) <= maxRunDirLen
	})
}

func isCleanAbsDir(s string) bool {
	return path.IsAbs(s) && s != "/" && path.Clean(s) == s && !strings.ContainsRune(s, 0)
}

// setDecoder is like listDecoder for a list whose order has no meaning. It sorts and deduplicates the items.
func setDecoder[T comparable](to *[]T, fix string, compare func(a, b T) int, item func(*T) valueDecoder) valueDecoder {
	return func(node *yaml.Node) *valueError {
		problem := listDecoder(to, fix, item)(node)
		slices.SortFunc(*to, compare)
		*to = slices.Compact(*to)
		return problem
	}
}

func cidrListDecoder(to *[]netip.Prefix) valueDecoder {
	const fix = "use a list of CIDRs such as [192.0.2.0/24, 2001:db8::/32]"
	return setDecoder(to, fix, netip.Prefix.Compare, func(p *netip.Prefix) valueDecoder {
		return func(item *yaml.Node) *valueError {
			problem := scalarDecoder(p, fix, parsePrefix)(item)
			if problem == nil && *p != p.Masked() {
				return &valueError{item.Line, fmt.Sprintf("%s has host bits set", p), "use " + p.Masked().String()}
			}
			return problem
		}
	})
}

func parsePrefix(s string) (netip.Prefix, bool) {
	p, err := netip.ParsePrefix(s)
	return p, err == nil && !p.Addr().Is4In6()
}

// ipListDecoder returns a decoder for a list of IPs, which it sorts and deduplicates.
func ipListDecoder(to *[]netip.Addr) valueDecoder {
	const fix = "use a list of addresses such as [192.0.2.53, 2001:db8::53]"
	return setDecoder(to, fix, netip.Addr.Compare, func(a *netip.Addr) valueDecoder { return scalarDecoder(a, fix, parseAddress) })
}

func parseAddress(s string) (netip.Addr, bool) {
	a, err := netip.ParseAddr(s)
	return a, err == nil && !a.Is4In6() && a.Zone() == "" && !a.IsUnspecified()
}
