package ends

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
)

// path is one way from a client to a server, in each IP family. One of the two is a subject.
type path struct {
	name           string
	client, server *process
	ips            []netip.Addr
	port           uint16
	// sources are the client's IPs as the server must see them, if the path depends on that.
	sources []netip.Addr
}

func (r *run) paths(s *subject) []path {
	external, near, far := r.processes[outside], r.processes[nearNode], r.processes[farNode]
	var all []path
	add := func(name string, client, server *process, ips []netip.Addr, port uint16) {
		all = append(all, path{name: name, client: client, server: server, ips: ips, port: port})
	}
	for _, name := range []string{nearPod, farPod} {
		peer := r.peerPod(s, name)
		add("to "+name, s.process, peer, peer.ips, tcpend.Port)
		add("to "+name+" by ClusterIP", s.process, peer, peer.clusterIPs, servicePort)
		add("from "+name, peer, s.process, s.ips, tcpend.Port)
		add("from "+name+" by ClusterIP", peer, s.process, s.clusterIPs, servicePort)
	}
	add("to outside", s.process, external, external.ips, tcpend.Port)
	if r.Gateway {
		all = append(all, path{name: "to outside by gateway", client: s.process, server: external, ips: r.gatewayDestinations(), port: tcpend.Port, sources: far.ips})
	}
	if s.isolated { // the policies allow no node
		return all
	}
	for _, node := range []*process{near, far} {
		add("to "+node.name, s.process, node, node.ips, tcpend.Port)
		add("from "+node.name, node, s.process, s.ips, tcpend.Port)
		add("from outside by NodePort of "+node.name, external, s.process, node.ips, s.nodePort)
	}
	return all
}

// usage is what the two ends do with a connection.
type usage struct {
	name          string
	subject, peer tcpend.Behavior
}

func (s *subject) usages() []usage {
	all := []usage{{"idle", tcpend.Reads, tcpend.Reads}, {"writing", tcpend.Writes, tcpend.Writes}}
	if s.floods {
		all = append(all, usage{"slow reader", tcpend.Floods, tcpend.ReadsSlowly})
	}
	return all
}

type connection struct {
	name    string
	path    path
	family  int    // index in the path's IPs
	variant string // the usage and the IP family
	want    outcome
}

func (r *run) openConnections() {
	var all []connection
	for _, s := range r.subjects {
		for _, p := range r.paths(s) {
			for family := range r.PodCIDRs() {
				for _, u := range s.usages() {
					s.connections = append(s.connections, r.open(s, p, family, u))
				}
			}
		}
		all = append(all, s.connections...)
	}
	r.Await(fmt.Sprint(len(all), " connections are open"), func() error {
		for _, c := range all {
			if err := errors.Join(c.path.client.require(tcpend.Opened, c.name), c.path.server.require(tcpend.Opened, c.name)); err != nil {
				return err
			}
		}
		return nil
	})
	for _, c := range all {
		if opened, _ := c.path.server.find(tcpend.Opened, c.name); c.path.sources != nil && opened.Detail != c.path.sources[c.family].String() {
			r.T.Errorf("%s: got the source %s, want %s", c.name, opened.Detail, c.path.sources[c.family])
		}
		if ended, ok := c.path.client.find(tcpend.Ended, c.name); ok {
			r.T.Errorf("%s: got %q before any event, want an open connection", c.name, ended.Detail)
		}
	}
}

func (r *run) open(s *subject, p path, family int, u usage) connection {
	c := connection{path: p, family: family, variant: u.name + " " + familyName(p.ips[family]), want: s.want}
	c.name = fmt.Sprintf("%s %s, %s", s.event, p.name, c.variant)
	switch {
	case r.WithoutKith && u.peer == tcpend.ReadsSlowly:
		c.want = peerHangs
	case s.want == bothReset && p.client.name == nearNode: // no policy denies ingress from a pod's own node
		c.want = survives
	}
	command := tcpend.Command{Verb: tcpend.Open, Name: c.name, Address: netip.AddrPortFrom(p.ips[family], p.port).String(), Client: u.subject, Server: u.peer}
	if p.server == s.process {
		command.Client, command.Server = u.peer, u.subject
	}
	p.client.send(r.Cluster, command)
	return c
}

func familyName(ip netip.Addr) string {
	if ip.Is6() {
		return "IPv6"
	}
	return "IPv4"
}
