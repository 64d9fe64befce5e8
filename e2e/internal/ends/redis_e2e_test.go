//go:build e2e

package ends

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	redisPort   = 6379
	redisServer = `exec redis-server --protected-mode no --save '' --tcp-keepalive 0`

	poolSize = 30
	// poolScript starts $1 clients at once for the server $2, and prints each one's reply, its error, or $3 after a
	// timeout. The timeout can allow for a busy machine, because the error tells a reset from rate-limited ICMP.
	poolScript = `for i in $(busybox seq $1); do
  (reply=$(busybox timeout 10 redis-cli -h $2 ping 2>&1); test $? = 143 && reply=$3; echo "${reply##*: }") 2>/dev/null &
done; wait`

	// rebootLimit is how long after the return of a node's pods a peer may learn that its connection has ended.
	rebootLimit = time.Minute
)

// inSidecar runs a command in a pod's second container. Any goroutine may call it.
func (r *run) inSidecar(p *process, command ...string) (string, error) {
	out, err := r.Kubectl(r.T.Context(), append([]string{"-n", r.namespace, "exec", p.name, "-c", "sidecar", "--"}, command...)...)
	return strings.TrimSpace(out), err
}

// checkDialsOfDeletedPod dials a deleted Redis pod with pools of clients, from both nodes and in each IP family. Kith
// refuses every dial. On a plain network, every dial hangs.
func checkDialsOfDeletedPod(r *run) {
	r.startPods(workload{app: "redis", node: 1, sidecar: redisServer},
		workload{app: nearPod, node: 1, sidecar: redisServer}, workload{app: farPod, node: 0, sidecar: redisServer})
	server := r.processes["redis"]
	r.Await("the clients reach Redis", func() error { return r.dialWithPools(server, 1, "PONG") })
	r.kubectl("delete", "pod", server.name) // returns after CNI DEL
	want := "Connection refused"
	if r.WithoutKith {
		want = string(peerHangs)
	}
	r.Must(r.dialWithPools(server, poolSize, want))
}

// dialWithPools returns an error unless all clients of all pools have the wanted result.
func (r *run) dialWithPools(server *process, size int, want string) error {
	var pools sync.WaitGroup
	clients := []*process{r.processes[nearPod], r.processes[farPod]}
	failures := make([]error, len(clients)*len(server.ips))
	for i := range failures {
		client, ip := clients[i%len(clients)], server.ips[i/len(clients)]
		pools.Go(func() {
			results, err := r.dialWithPool(client, ip, size)
			if err != nil || !maps.Equal(results, map[string]int{want: size}) {
				failures[i] = errors.Join(fmt.Errorf("%s, %s: got %v, want %q %d times", client.name, familyName(ip), results, want, size), err)
			}
		})
	}
	pools.Wait()
	return errors.Join(failures...)
}

// dialWithPool counts the clients by their reply or error.
func (r *run) dialWithPool(client *process, server netip.Addr, size int) (map[string]int, error) {
	out, err := r.inSidecar(client, "dash", "-c", poolScript, "-", fmt.Sprint(size), server.String(), string(peerHangs))
	results := map[string]int{}
	for result := range strings.SplitSeq(out, "\n") {
		results[result]++
	}
	return results, err
}

// subscription is an idle connection to Redis, whose channel has the connection's name. The client is tcpend, because
// redis-cli always sends TCP keepalives.
type subscription struct {
	name           string
	client, server *process
}

// checkPeersOfPowerCycledNode power-cycles node 1, whose pods return with new IPs. Kith resets the Redis clients and
// servers on node 0 that were connected to those pods. On a plain network they hang. Connections within node 0 survive.
// afterBoot restores the network configuration that the node has lost.
func checkPeersOfPowerCycledNode(r *run, afterBoot func()) {
	r.denyByDefault()
	var workloads []workload
	for prefix, isolated := range map[string]bool{"": false, isolatedPrefix: true} {
		workloads = append(workloads, workload{app: prefix + "rebooted", node: 1, isolated: isolated, sidecar: redisServer},
			workload{app: prefix + "peer", node: 0, isolated: isolated, sidecar: redisServer},
			workload{app: prefix + "control", node: 0, isolated: isolated})
	}
	r.startPods(workloads...)
	var toRebooted, fromRebooted, controls []subscription
	for _, prefix := range []string{"", isolatedPrefix} {
		rebooted, peer := r.processes[prefix+"rebooted"], r.processes[prefix+"peer"]
		toRebooted = append(toRebooted, r.subscribe(peer, rebooted)...)
		fromRebooted = append(fromRebooted, r.subscribe(rebooted, peer)...)
		controls = append(controls, r.subscribe(r.processes[prefix+"control"], peer)...)
	}

	r.RunOnNode(1, "ip link set eth0 down") // otherwise the sockets of the killed processes would send their FINs
	r.Must(r.PowerCycle(r.NodeName(1)))
	newIP := r.awaitNewIPs(r.processes["rebooted"])[0]
	r.awaitNewIPs(r.processes[isolatedPrefix+"rebooted"])
	returned := time.Now()
	afterBoot()
	r.Await("a new IP is reachable", func() error {
		if !r.processes["peer"].connects(r.Cluster, newIP) {
			return fmt.Errorf("got no connection to %s", newIP)
		}
		return nil
	})

	want := tcpend.Reset
	if r.WithoutKith {
		want = string(peerHangs)
		time.Sleep(deletionLimit) // an idle socket has no timer, so a longer wait would show nothing more
	}
	err := fixture.Poller{Timeout: time.Until(returned.Add(rebootLimit)), Interval: time.Second}.Until(r.T.Context(), func() error {
		return r.checkPeers(toRebooted, fromRebooted, want)
	})
	if err != nil {
		r.T.Error(err)
	}
	r.T.Logf("checked the peers until %.1f s after the pods' return", time.Since(returned).Seconds())
	for _, s := range controls {
		r.requireMessageArrives(s)
	}
}

// subscribe opens a subscription in each IP family, and waits until Redis lists it.
func (r *run) subscribe(client, server *process) (all []subscription) {
	for _, ip := range server.ips {
		s := subscription{name: fmt.Sprintf("%s to %s, %s", client.name, server.name, familyName(ip)), client: client, server: server}
		client.send(r.Cluster, tcpend.Command{Verb: tcpend.Subscribe, Name: s.name, Address: netip.AddrPortFrom(ip, redisPort).String(), Client: tcpend.Reads})
		all = append(all, s)
	}
	r.Poller.Require(r.T, func() error {
		channels, err := r.subscribedChannels(server)
		for _, s := range all {
			err = errors.Join(err, fixture.Contains(channels, s.name))
		}
		return err
	})
	return all
}

func (r *run) subscribedChannels(server *process) (string, error) {
	return r.inSidecar(server, "redis-cli", "pubsub", "channels")
}

// awaitNewIPs waits until a pod runs again, with another IP in each family.
func (r *run) awaitNewIPs(p *process) (ips []netip.Addr) {
	fixture.Poller{Timeout: r.Poller.Timeout, Interval: time.Second}.Await(r.T, p.name+" has returned", func() error {
		var pod corev1.Pod
		r.Must(json.Unmarshal([]byte(r.kubectl("get", "pod", p.name, "-o", "json")), &pod))
		ips = podIPs(pod)
		keepsIP := slices.ContainsFunc(ips, func(ip netip.Addr) bool { return slices.Contains(p.ips, ip) })
		if len(ips) != len(p.ips) || keepsIP {
			return fmt.Errorf("got the IPs %s, want others than %s", ips, p.ips)
		}
		if slices.ContainsFunc(pod.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool { return !s.Ready }) {
			return errors.New("a container is not ready")
		}
		return nil
	})
	return ips
}

// checkPeers returns an error unless the clients of some subscriptions, and the servers of others, see what is wanted.
func (r *run) checkPeers(ofClients, ofServers []subscription, want string) error {
	var failures []error
	check := func(s subscription, end, got string) {
		if got != want {
			failures = append(failures, fmt.Errorf("%s, at the %s: got %q, want %q", s.name, end, got, want))
		}
	}
	for _, s := range ofClients {
		ended, _ := s.client.find(tcpend.Ended, s.name)
		check(s, "client", cmp.Or(ended.Detail, string(peerHangs)))
	}
	for _, s := range ofServers {
		channels, err := r.subscribedChannels(s.server)
		r.Must(err)
		if strings.Contains(channels, s.name) {
			check(s, "server", string(peerHangs))
		} else {
			check(s, "server", tcpend.Reset) // nothing else makes Redis drop a subscriber that is gone
		}
	}
	return errors.Join(failures...)
}

func (r *run) requireMessageArrives(s subscription) {
	_, err := r.inSidecar(s.server, "redis-cli", "publish", s.name, string(tcpend.Pong))
	r.Must(err)
	fixture.Poller{Timeout: extraWait, Interval: r.Poller.Interval}.Require(r.T, func() error {
		if ended, ok := s.client.find(tcpend.Ended, s.name); ok {
			return fmt.Errorf("%s: got %q, want %s", s.name, ended.Detail, survives)
		}
		return s.client.require(tcpend.Replied, s.name)
	})
}
