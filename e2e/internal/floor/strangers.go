package floor

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	// sendInterval is the time between two packets of a stranger to one IP, in each protocol.
	sendInterval = 10 * time.Millisecond
	// minPackets is how many packets of a stranger a check wants to see, so that stray packets cannot satisfy it.
	minPackets = 20
	// predictedIPs is how many of a node's next IPs the strangers dial. A pod skips one if its first sandbox fails.
	predictedIPs = 2
)

func strangerNamespace(node int) string { return fmt.Sprint("strangers-", node) }

// CreateNamespace creates Namespace and its pods with one kubectl apply, while a stranger on each node already sends to
// the IPs that those pods will get. No packet may arrive, and each node's metrics must count the denials.
func (s *Scenario) CreateNamespace(c *fixture.Cluster) {
	s.startStrangers(c)
	// A node allocates its IPs in ascending order, and its stranger is its newest pod.
	var targets []netip.Addr
	for _, stranger := range s.strangers {
		for _, ip := range stranger.ips {
			for range predictedIPs {
				ip = ip.Next()
				targets = append(targets, ip)
			}
		}
	}
	manifest := namespaceManifest(Namespace)
	for _, node := range c.Members {
		manifest += podManifest(Namespace, "web", node.Name, serverContainers())
	}
	sendDuring(c, s.strangers, targets, func() {
		time.Sleep(minPackets * sendInterval)
		c.Must(c.Apply(c.T.Context(), manifest+serviceManifest()))
		s.servers = awaitPods(c, Namespace, len(c.Members))
		for _, server := range s.servers {
			for _, ip := range server.ips {
				if !slices.Contains(targets, ip) {
					c.T.Fatalf("%s got the IP %s, want one that the strangers dial: %v", server, ip, targets)
				}
			}
		}
		time.Sleep(minPackets * sendInterval)
	})
	for _, server := range s.servers {
		if got := readArrivals(c, server); got != (arrivals{}) {
			c.T.Errorf("%s has received the packets %+v, want none", server, got)
		}
	}
	c.Await("the metrics count the strangers", func() error { return checkDenialMetric(c) })
}

func (s *Scenario) startStrangers(c *fixture.Cluster) {
	var manifest string
	for i, node := range c.Members {
		manifest += namespaceManifest(strangerNamespace(i)) + podManifest(strangerNamespace(i), "stranger", node.Name, idleContainers)
	}
	c.MustApply(manifest)
	for i := range c.Members {
		s.strangers = append(s.strangers, awaitPods(c, strangerNamespace(i), 1)...)
	}
}

// requireStrangersAreCounted is the control for CreateNamespace. Without the floor, the same counters must show the same
// packets, from each stranger and in each IP family.
func (s *Scenario) requireStrangersAreCounted(c *fixture.Cluster) {
	poller := fixture.Poller{Timeout: time.Minute, Interval: 5 * sendInterval}
	for _, stranger := range s.strangers {
		for _, server := range s.servers {
			for _, ip := range server.ips {
				before := readArrivals(c, server)
				sendDuring(c, []pod{stranger}, []netip.Addr{ip}, func() {
					poller.Require(c.T, func() error {
						if got := readArrivals(c, server); min(got.TCP-before.TCP, got.UDP-before.UDP) < minPackets {
							return fmt.Errorf("%s to %s (%s): got the counters %+v, want %d more than %+v", stranger, server, ip, got, minPackets, before)
						}
						return nil
					})
				})
			}
		}
	}
}

// sendDuring makes each sender send a TCP SYN and a UDP datagram to each target every sendInterval, while do runs.
func sendDuring(c *fixture.Cluster, senders []pod, targets []netip.Addr, do func()) {
	ctx, cancel := context.WithCancel(c.T.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	for _, sender := range senders {
		running.Go(func() {
			if err := nsenter.Path(sender.netns, func() error { return sendUntilDone(ctx, targets) }); err != nil {
				c.T.Errorf("send from %s: %v", sender, err)
			}
		})
	}
	do()
}

// sendUntilDone sends each SYN from a new port, and all datagrams from one. The datagrams thus also use any conntrack
// entry from the time before a target's pod existed.
func sendUntilDone(ctx context.Context, targets []netip.Addr) error {
	udp, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(udp)
	for ; ctx.Err() == nil; time.Sleep(sendInterval) {
		for _, ip := range targets {
			to := &unix.SockaddrInet6{Addr: ip.As16(), Port: serverPort} // an IPv4 address is mapped to IPv6
			if err := errors.Join(unix.Sendto(udp, []byte("stranger"), 0, to), sendSYN(to)); err != nil {
				return fmt.Errorf("to %s: %w", ip, err)
			}
		}
	}
	return nil
}

func sendSYN(to unix.Sockaddr) error {
	tcp, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(tcp)
	if err := unix.Connect(tcp, to); !errors.Is(err, unix.EINPROGRESS) {
		return err
	}
	return nil
}

// arrivals are the numbers of packets that a pod's kernel has received since its network namespace was created. They
// include packets that arrived before any container ran.
type arrivals struct{ TCP, UDP int }

// readArrivals counts datagrams as NoPorts, because no server listens on UDP.
func readArrivals(c *fixture.Cluster, p pod) arrivals {
	counters := map[string]string{}
	c.Must(nsenter.Path(p.netns, func() error {
		snmp, err := os.ReadFile("/proc/thread-self/net/snmp")
		snmp6, err6 := os.ReadFile("/proc/thread-self/net/snmp6")
		// For each protocol, snmp has a line of names and a line of values. snmp6 has a name and a value on each line.
		for lines := strings.Split(string(snmp), "\n"); len(lines) >= 2; lines = lines[2:] {
			names, values := strings.Fields(lines[0]), strings.Fields(lines[1])
			for i, name := range names {
				counters[names[0]+name] = values[i]
			}
		}
		for pair := range slices.Chunk(strings.Fields(string(snmp6)), 2) {
			counters[pair[0]] = pair[1]
		}
		return errors.Join(err, err6)
	}))
	read := func(name string) int {
		value, err := strconv.Atoi(counters[name])
		fixture.MustDo(c.T, "read the counter "+name, err)
		return value
	}
	// Tcp:InSegs counts both IP families.
	return arrivals{TCP: read("Tcp:InSegs"), UDP: read("Udp:NoPorts") + read("Udp6NoPorts")}
}

// checkDenialMetric returns an error unless every node has counted at least minPackets denials for Namespace.
func checkDenialMetric(c *fixture.Cluster) error {
	const series = `kith_namespace_denied_packets_total{direction="ingress",pod_namespace="` + Namespace + `"} `
	for _, node := range c.Members {
		_, sample, _ := strings.Cut(c.MustExec(node.Name, "curl", "-sS", "-m", "10", "http://127.0.0.1:7949/metrics"), series)
		var got float64
		if _, err := fmt.Sscan(sample, &got); got < minPackets {
			return fmt.Errorf("%s: got %s%v (%v), want at least %d", node.Name, series, got, err, minPackets)
		}
	}
	return nil
}
