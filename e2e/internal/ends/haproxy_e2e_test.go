//go:build e2e

package ends

import (
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
)

const (
	proxyPort = 9301
	// haproxyScript forwards from proxyPort to the pod's tcpend. The buffers keep most of a backlog in the socket that
	// faces the sender. After a reset of that socket, HAProxy discards what the reader has not yet received.
	// As a container's first process, HAProxy handles SIGTERM only with -W.
	haproxyScript = `echo 'global
  maxconn 50
  nbthread 1
  tune.rcvbuf.client %d
  tune.sndbuf.server 4096
listen collector
  mode tcp
  timeout connect 30s
  timeout client 15m
  timeout server 15m
  bind :::%d v4v6
  server reader 127.0.0.1:%d' >/tmp/haproxy.cfg; exec /usr/sbin/haproxy -W -f /tmp/haproxy.cfg`
)

// backlogTransfer is a connection from a pod through HAProxy to a reader.
type backlogTransfer struct {
	name           string
	sender, reader *process
}

// checkProxyDeliversDataOfDeletedPods deletes pods whose data TCP has acknowledged, but a reader behind HAProxy has not
// read yet. The reader must get all bytes and then EOF, with and without Kith.
func checkProxyDeliversDataOfDeletedPods(r *run) {
	haproxy := fmt.Sprintf(haproxyScript, 2*tcpend.BacklogSize, proxyPort, tcpend.Port)
	r.startPods(workload{app: nearNode, node: 1, hostNetwork: true},
		workload{app: nearPod, node: 1, sidecar: haproxy, smallBuffers: true}, workload{app: farPod, node: 0, sidecar: haproxy, smallBuffers: true},
		workload{app: string(GracefulDeletion), node: 1}, workload{app: string(ForceDeletion), node: 1}, workload{app: string(NoGracePeriod), node: 1})
	r.processes[nearNode].send(r.Cluster, tcpend.Command{Verb: tcpend.WatchLinks})
	graceful, forced, noGrace := r.processes[string(GracefulDeletion)], r.processes[string(ForceDeletion)], r.processes[string(NoGracePeriod)]
	senders := []*process{graceful, forced, noGrace}
	transfers := r.sendBacklogs(senders)

	// The kubelet is suspended, so that the senders close their connections only after the agent has seen the deletions.
	r.whileKubeletIsSuspended(1, func() {
		r.kubectl("delete", "--wait=false", "pod", graceful.name, noGrace.name)
		r.kubectl("delete", "--wait=false", "--force", "pod", forced.name)
		if !r.WithoutKith {
			r.processes[farPod].awaitBlocked(r.Cluster, noGrace.ips[0])
			r.processes[farPod].awaitBlocked(r.Cluster, forced.ips[0])
		}
	})
	for _, sender := range senders {
		r.awaitVethRemoval(sender.vethIndex)
	}
	time.Sleep(deletionLimit) // a wrong reset would have arrived

	for _, s := range transfers {
		s.reader.send(r.Cluster, tcpend.Command{Verb: tcpend.Drain, Name: s.name})
	}
	r.awaitAll(transfers, "the streams end", func(s backlogTransfer) error { return s.reader.require(tcpend.Ended, s.name) })
	for _, s := range transfers {
		received, _ := s.reader.find(tcpend.Received, s.name)
		ended, _ := s.reader.find(tcpend.Ended, s.name)
		if received.Detail != fmt.Sprint(tcpend.BacklogSize) || ended.Detail != tcpend.Closed {
			r.T.Errorf("%s: got %s bytes and %q, want %d bytes and %q", s.name, received.Detail, ended.Detail, tcpend.BacklogSize, tcpend.Closed)
		}
	}
}

// sendBacklogs sends a backlog from each sender to both proxies, in each IP family.
func (r *run) sendBacklogs(senders []*process) (all []backlogTransfer) {
	for _, sender := range senders {
		for _, reader := range []*process{r.processes[nearPod], r.processes[farPod]} {
			for _, ip := range reader.ips {
				s := backlogTransfer{name: fmt.Sprintf("%s to %s, %s", sender.name, reader.name, familyName(ip)), sender: sender, reader: reader}
				address := netip.AddrPortFrom(ip, proxyPort).String()
				sender.send(r.Cluster, tcpend.Command{Verb: tcpend.Open, Name: s.name, Address: address, Client: tcpend.Reads, Server: tcpend.Waits})
				all = append(all, s)
			}
		}
	}
	r.awaitAll(all, "the connections are open", func(s backlogTransfer) error {
		return errors.Join(s.sender.require(tcpend.Opened, s.name), s.reader.require(tcpend.Opened, s.name))
	})
	for _, s := range all {
		s.sender.send(r.Cluster, tcpend.Command{Verb: tcpend.SendBacklog, Name: s.name})
	}
	r.awaitAll(all, "all bytes are acknowledged", func(s backlogTransfer) error { return s.sender.require(tcpend.Acknowledged, s.name) })
	return all
}

func (r *run) awaitAll(transfers []backlogTransfer, condition string, check func(backlogTransfer) error) {
	r.T.Helper()
	r.Await(condition, func() (err error) {
		for _, s := range transfers {
			err = errors.Join(err, check(s))
		}
		return err
	})
}

// whileKubeletIsSuspended runs a function during which the node's pods keep running, but take no commands.
func (r *run) whileKubeletIsSuspended(node int, do func()) {
	pids, err := r.Processes(r.NodeName(node), "kubelet")
	r.Must(err)
	if len(pids) != 1 {
		r.T.Fatalf("got %d kubelets, want 1", len(pids))
	}
	r.Must(syscall.Kill(pids[0], syscall.SIGSTOP))
	defer func() { r.Must(syscall.Kill(pids[0], syscall.SIGCONT)) }()
	do()
}
