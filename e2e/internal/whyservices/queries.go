package whyservices

import (
	"fmt"
	"net/netip"
	"strconv"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// query is one run of kith why, and the real connections that it is about.
type query struct {
	instance instance
	args     []string
	ips      []netip.Addr // at most one of each family
	port     int
	primary  string // the family that must work if the verdict is "passes", or "" for any
}

func (in instance) queriedName() string {
	if in.is(target, externalName) {
		return in.name + "-alias"
	}
	return in.name
}

// destination returns the name that a user gives the target, and the IPs and the port that the client connects to.
func (s *Scenario) destination(c *fixture.Cluster, in instance) (name string, ips []netip.Addr, port int) {
	name = "svc/" + in.queriedName()
	switch {
	case in.is(target, pod):
		return "default/" + prefix + in.Case[endpoints], s.podIPs[in.Case[endpoints]], in.port
	case in.is(target, hostPort):
		node := c.Members[nodeOf(localNode)]
		return "node/" + node.Name, node.Addresses, in.port
	case in.is(target, nodePort):
		node := c.Members[nodeOf(in.Case[entryNode])]
		port, err := strconv.Atoi(s.nodePorts[in.name][0])
		c.Must(err)
		return "node/" + node.Name, node.Addresses, port
	case in.hasExternalIP():
		return name, s.externalIPs(in.Case), in.port
	case in.needsDNS():
		// A lookup can time out on a busy machine, which says nothing about the name.
		fixture.Eventually(c.T, func() (err error) {
			ips, err = s.resolve(c.T.Context(), s.netns[in.Case[client]], in.queriedName())
			return err
		})
		return name, ips, in.port
	}
	return name, parseIPs(s.clusterIPs[in.name]), in.port
}

// queries returns the commands that a user may run for a case. A query with an IP covers only that IP's family.
func (s *Scenario) queries(c *fixture.Cluster, in instance) (all []query) {
	name, ips, port := s.destination(c, in)
	name = fmt.Sprint(name, ":", port)
	addQuery := func(from, to, primary string, ips ...netip.Addr) {
		args := []string{"why", from, to}
		if in.is(feature, probe) {
			args = append(args, "--probe")
		}
		all = append(all, query{instance: in, args: args, ips: ips, port: port, primary: primary})
	}
	from := "default/" + prefix + in.Case[client]
	// Inside the cluster, a Service's name means its ClusterIP, so only an IP can name its external IP.
	queriesByIP := in.is(targetForm, byIP) || in.hasExternalIP()
	switch {
	case in.needsDNS():
		addQuery(from, name, "", ips...)
	case !in.is(client, outside) && !queriesByIP:
		addQuery(from, name, in.families()[0], ips...)
	}
	for _, ip := range ips {
		if in.is(client, outside) {
			from = inFamilies(c.OutsideAddresses(), familyOf(ip))[0].String()
			if !in.is(targetForm, byIP) {
				addQuery(from, name, "", ip)
			}
		}
		if queriesByIP {
			addQuery(from, netip.AddrPortFrom(ip, uint16(port)).String(), "", ip)
		}
	}
	if len(all) == 0 {
		c.T.Fatalf("%s: the target has no IP", in.Case)
	}
	return all
}
