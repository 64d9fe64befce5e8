package hosttrace

import (
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/internal/agentapi"
)

// maxNameServers is the number of name servers that the kubelet and glibc keep.
const maxNameServers = 3

// resolvConf is the content of a resolv.conf(5) file.
type resolvConf agentapi.DNSConfig

// configLines yields the first word and the other words of each line of resolv.conf or hosts, without comments.
func configLines(text string) iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		for line := range strings.Lines(text) {
			if i := strings.IndexAny(line, "#;"); i >= 0 {
				line = line[:i]
			}
			if words := strings.Fields(line); len(words) > 1 && !yield(words[0], words[1:]) {
				return
			}
		}
	}
}

func parseResolvConf(text string) (c resolvConf) {
	for key, values := range configLines(text) {
		switch key {
		case "nameserver":
			if a, err := netip.ParseAddr(values[0]); err == nil {
				c.Servers = append(c.Servers, a.Unmap())
			}
		case "search", "domain":
			c.Search = values
		case "options":
			c.Options = append(c.Options, values...)
		}
	}
	return c
}

// forPod returns the resolv.conf that the kubelet writes for the pod of l, if c is the resolv.conf of the node.
func (c resolvConf) forPod(l agentapi.Lookup) resolvConf {
	switch {
	case l.OnlyPod:
		c = resolvConf{}
	case l.Cluster != nil:
		c = resolvConf{Servers: l.Cluster.Servers, Search: slices.Concat(l.Cluster.Search, c.Search), Options: l.Cluster.Options}
	}
	servers := distinct(slices.Concat(c.Servers, l.Pod.Servers))
	if len(servers) == 0 {
		servers = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})} // the default of resolv.conf(5)
	}
	return resolvConf{
		Servers: servers[:min(len(servers), maxNameServers)],
		Search:  slices.Concat(c.Search, l.Pod.Search), Options: slices.Concat(c.Options, l.Pod.Options),
	}
}

func (c resolvConf) hasOption(name string) bool { return slices.Contains(c.Options, name) }

// numericOption returns the last value of an option such as ndots:5, or fallback if the option is not set.
func (c resolvConf) numericOption(name string, fallback int) int {
	for _, option := range slices.Backward(c.Options) {
		key, value, _ := strings.Cut(option, ":")
		if n, err := strconv.ParseUint(value, 10, 16); key == name && err == nil {
			return int(n)
		}
	}
	return fallback
}

// candidates returns the names to query for name, in glibc's order and without a final dot.
func (c resolvConf) candidates(name string) (all []string) {
	if strings.HasSuffix(name, ".") {
		return []string{canonicalName(name)}
	}
	if strings.Count(name, ".") >= c.numericOption("ndots", 1) {
		all = append(all, canonicalName(name))
	}
	for _, domain := range c.Search {
		if full := canonicalName(name + "." + canonicalName(domain)); isValidName(full) {
			all = append(all, full)
		}
	}
	return distinct(append(all, canonicalName(name)))
}

func canonicalName(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// isValidName reports whether a name without a final dot is printable ASCII, and within the lengths of RFC 1035.
func isValidName(name string) bool {
	const maxName, maxLabel = 253, 63
	return len(name) <= maxName && !strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) &&
		!slices.ContainsFunc(strings.Split(name, "."), func(label string) bool { return label == "" || len(label) > maxLabel })
}

// findInHosts returns the IPs that a hosts(5) file lists for the name of l, in the IP families of its sources.
func findInHosts(text string, l agentapi.Lookup) (all []netip.Addr) {
	for ip, names := range configLines(text) {
		a, err := netip.ParseAddr(ip)
		if err == nil && slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, l.Name) }) &&
			slices.ContainsFunc(l.Sources, func(source netip.Addr) bool { return source.Is4() == a.Is4() }) {
			all = append(all, a)
		}
	}
	return distinct(all)
}

// distinct returns the first occurrence of each element, in order.
func distinct[T comparable](all []T) (out []T) {
	for _, v := range all {
		if !slices.Contains(out, v) {
			out = append(out, v)
		}
	}
	return out
}
