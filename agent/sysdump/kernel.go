package sysdump

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"

	"github.com/google/nftables"
)

// kernelSources returns the built-in sources, which need no state from the agent.
func kernelSources() []Source {
	return []Source{
		{"links.txt", writeLinks},
		{"routes.txt", writeRoutes},
		{"neighbours.txt", writeNeighbors},
		{"firewalls.txt", writeFirewalls},
		{"settings.txt", writeSysctls},
		{"system.txt", writeSystemInfo},
		{"counters.txt", dumpFiles("/proc/net/stat/nf_conntrack", "/proc/net/snmp", "/proc/net/snmp6", "/proc/net/netstat", "/proc/net/softnet_stat")},
		{"goroutines.txt", func(_ context.Context, w io.Writer) error { return pprof.Lookup("goroutine").WriteTo(w, 1) }},
	}
}

// writeFirewalls lists all nftables tables with their base chains. It omits the rules, which belong to other software.
func writeFirewalls(_ context.Context, w io.Writer) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	chains, err := conn.ListChains()
	if err != nil {
		return fmt.Errorf("list chains: %w", err)
	}
	tables := map[string][]string{}
	regularChains := map[string]int{}
	for _, c := range chains {
		table := fmt.Sprintf("table %s %s", tableFamilyNames()[c.Table.Family], c.Table.Name)
		if c.Hooknum == nil || c.Priority == nil {
			regularChains[table]++
			tables[table] = append(tables[table], "")
			continue
		}
		policy := "accept"
		if c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop {
			policy = "drop"
		}
		count := "unknown" // GetRules can fail on expressions that the library does not support
		if rules, err := conn.GetRules(c.Table, c); err == nil {
			count = fmt.Sprint(len(rules))
		}
		tables[table] = append(tables[table], fmt.Sprintf("  chain %s: type %s, hook %d, priority %d, policy %s, rules %s\n",
			c.Name, c.Type, *c.Hooknum, *c.Priority, policy, count))
	}
	for _, table := range slices.Sorted(maps.Keys(tables)) {
		fmt.Fprintf(w, "%s\n%s  %d other chains\n", table, strings.Join(tables[table], ""), regularChains[table])
	}
	fmt.Fprintln(w, "\niptables-legacy tables:")
	return dumpFiles("/proc/net/ip_tables_names", "/proc/net/ip6_tables_names")(nil, w)
}

func tableFamilyNames() map[nftables.TableFamily]string {
	return map[nftables.TableFamily]string{
		nftables.TableFamilyINet: "inet", nftables.TableFamilyIPv4: "ip", nftables.TableFamilyIPv6: "ip6", nftables.TableFamilyARP: "arp",
		nftables.TableFamilyNetdev: "netdev", nftables.TableFamilyBridge: "bridge",
	}
}

// writeSysctls writes the sysctls that affect packet handling.
func writeSysctls(_ context.Context, w io.Writer) error {
	for _, pattern := range []string{
		"kernel/osrelease", "kernel/modules_disabled", "user/max_net_namespaces", "fs/file-nr",
		"net/core/[rw]mem_max", "net/core/netdev_max_backlog", "net/core/bpf_jit_harden",
		"net/ipv4/ip_forward", "net/ipv4/ip_local_port_range", "net/ipv4/ip_no_pmtu_disc", "net/ipv4/tcp_mtu_probing", "net/ipv4/tcp_ecn",
		"net/ipv4/neigh/default/gc_thresh?", "net/ipv6/neigh/default/gc_thresh?", "net/ipv6/route/max_size",
		"net/bridge/*", "net/netfilter/nf_*",
		"net/ipv4/conf/{all,default,kith0,kith1}/{forwarding,rp_filter,accept_source_route,arp_accept,arp_ignore,accept_local,route_localnet,src_valid_mark}",
		"net/ipv6/conf/{all,default,kith0,kith1}/{forwarding,disable_ipv6,accept_ra,accept_source_route,addr_gen_mode}",
	} {
		for _, p := range expandBraces(pattern) {
			found, err := filepath.Glob(filepath.Join("/proc/sys", p))
			if err != nil {
				return fmt.Errorf("find %s: %w", p, err)
			}
			for _, file := range found {
				text, err := os.ReadFile(file)
				if err != nil {
					continue // some sysctls are write-only
				}
				name := strings.ReplaceAll(strings.TrimPrefix(file, "/proc/sys/"), "/", ".")
				if _, err := fmt.Fprintf(w, "%s = %s\n", name, strings.Join(strings.Fields(string(text)), " ")); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// expandBraces performs shell-style brace expansion on pattern.
func expandBraces(pattern string) []string {
	before, rest, braces := strings.Cut(pattern, "{")
	words, after, closed := strings.Cut(rest, "}")
	if !braces || !closed {
		return []string{pattern}
	}
	var out []string
	for _, word := range strings.Split(words, ",") {
		out = append(out, expandBraces(before+word+after)...)
	}
	return out
}

// writeSystemInfo writes the kernel version, the loaded network modules, and the CPU and memory use of the node and of
// the agent's container.
func writeSystemInfo(_ context.Context, w io.Writer) error {
	err := dumpFiles("/proc/version", "/proc/uptime", "/proc/loadavg", "/proc/pressure/cpu", "/proc/pressure/memory", "/proc/meminfo",
		"/sys/fs/cgroup/memory.current", "/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory.events", "/sys/fs/cgroup/cpu.stat")(nil, w)
	if err != nil {
		return err
	}
	modules, err := os.ReadFile("/proc/modules")
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the kernel was built without module support
	} else if err != nil {
		return err
	}
	fmt.Fprintln(w, "== /proc/modules, network modules only")
	for line := range strings.Lines(string(modules)) {
		name, _, _ := strings.Cut(line, " ")
		if slices.ContainsFunc([]string{"nf", "ip", "xt_", "wireguard", "tun", "veth", "br", "overlay", "sch_", "act_", "cls_", "vxlan"},
			func(begin string) bool { return strings.HasPrefix(name, begin) }) {
			fmt.Fprintln(w, strings.TrimSpace(line))
		}
	}
	return nil
}

// dumpFiles returns a Source function that writes the named files verbatim. For a missing or unreadable file it writes
// the reason.
func dumpFiles(names ...string) func(context.Context, io.Writer) error {
	return func(_ context.Context, w io.Writer) error {
		for _, name := range names {
			text, err := os.ReadFile(name)
			if errors.Is(err, fs.ErrNotExist) {
				text = []byte("does not exist\n")
			} else if err != nil {
				text = []byte(err.Error() + "\n")
			}
			if _, err := fmt.Fprintf(w, "== %s\n%s", name, text); err != nil {
				return err
			}
		}
		return nil
	}
}
