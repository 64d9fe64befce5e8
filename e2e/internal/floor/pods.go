package floor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// pod is a running pod. The test opens sockets in its network namespace.
type pod struct {
	namespace, name, node, netns string
	ips                          []netip.Addr
}

func (p pod) String() string { return p.namespace + "/" + p.name }

// awaitPods waits until a namespace has the given number of running pods, and returns them in the order of their names.
func awaitPods(c *fixture.Cluster, namespace string, count int) (pods []pod) {
	var list corev1.PodList
	c.Await("the pods of "+namespace+" run", func() error {
		list = corev1.PodList{}
		c.Must(json.Unmarshal([]byte(c.MustKubectl("-n", namespace, "get", "pods", "--field-selector=status.phase=Running", "-o", "json")), &list))
		if len(list.Items) != count {
			return fmt.Errorf("got %d running pods, want %d", len(list.Items), count)
		}
		return nil
	})
	for _, item := range list.Items {
		p := pod{namespace: namespace, name: item.Name, node: item.Spec.NodeName}
		p.netns = c.RunningPodNetnsIn(namespace, p.node, p.name)
		for _, ip := range item.Status.PodIPs {
			p.ips = append(p.ips, netip.MustParseAddr(ip.IP))
		}
		pods = append(pods, p)
	}
	return pods
}

// connections returns a connection from each client to each IP of each server but itself.
func connections(clients, servers []pod, port uint16) (all []fixture.Connection) {
	for _, client := range clients {
		for _, server := range servers {
			if client.String() == server.String() {
				continue
			}
			for _, ip := range server.ips {
				to := netip.AddrPortFrom(ip, port).String()
				all = append(all, fixture.Connection{Name: fmt.Sprintf("%s to %s (%s)", client, server, to), Netns: client.netns, To: to})
			}
		}
	}
	return all
}

// checkDNS returns an error unless each pod resolves the Service of Namespace at the cluster's DNS, over UDP and TCP.
func checkDNS(c *fixture.Cluster, pods []pod) error {
	dnsIP := c.MustKubectl("-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.clusterIP}")
	want := c.MustKubectl("-n", Namespace, "get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")
	var errs []error
	for _, p := range pods {
		for _, network := range []string{"udp", "tcp"} {
			resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (conn net.Conn, err error) {
				err = nsenter.Path(p.netns, func() error {
					conn, err = new(net.Dialer).DialContext(ctx, network, net.JoinHostPort(dnsIP, "53"))
					return err
				})
				return conn, err
			}}
			got, err := resolver.LookupHost(c.T.Context(), "web."+Namespace+".svc.cluster.local.")
			if !slices.Contains(got, want) {
				errs = append(errs, fmt.Errorf("DNS over %s from %s: got %v (%v), want %s", network, p, got, err, want))
			}
		}
	}
	return errors.Join(errs...)
}
