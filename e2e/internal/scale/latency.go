package scale

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

const (
	editsPerRound = 150
	peersPerRound = 100
	peersPerBurst = 5 // the agent's burst of ordering checks
	// quietTime is how long without a further nftables commit an edit counts as complete. One edit may take several
	// commits.
	quietTime     = 20 * time.Millisecond
	commitTimeout = 30 * time.Second
)

// nftCommit is an nftables transaction observed through netlink notifications.
type nftCommit struct {
	at          time.Time
	newElements []byte // concatenated payloads of its NFT_MSG_NEWSETELEM messages
}

// watchCommits reports the nftables commits in a network namespace on the returned channel, until the socket is closed.
func watchCommits(ns netns.NsHandle) (*nl.NetlinkSocket, <-chan nftCommit, error) {
	socket, err := nl.SubscribeAt(ns, netns.None(), unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
	if err != nil {
		return nil, nil, fmt.Errorf("subscribe to nftables events: %w", err)
	}
	if err := unix.SetsockoptInt(socket.GetFd(), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20); err != nil {
		socket.Close()
		return nil, nil, fmt.Errorf("enlarge the buffer for nftables events: %w", err)
	}
	commits := make(chan nftCommit, editsPerRound)
	go func() {
		defer close(commits)
		var elements []byte
		for {
			messages, _, err := socket.Receive()
			if err != nil {
				return
			}
			for _, m := range messages {
				switch m.Header.Type & 0xff {
				case unix.NFT_MSG_NEWSETELEM:
					elements = append(elements, m.Data...)
				case unix.NFT_MSG_NEWGEN:
					commits <- nftCommit{time.Now(), elements}
					elements = nil
				}
			}
		}
	}()
	return socket, commits, nil
}

// measurePolicyEdits repeatedly changes the peer and port of a policy that selects a pod on the first node, and records
// each edit's latency and cost.
func (b *bench) measurePolicyEdits(ctx context.Context) error {
	socket, commits, err := watchCommits(b.agents[0].netns)
	if err != nil {
		return err
	}
	defer socket.Close()
	var fromRequest, fromResponse []float64
	all, err := b.measureCosts(ctx, func() error {
		return b.repeatEvent(editsPerRound, func() error {
			port := 20000 + b.eventSeq
			p := newPolicy(editedPolicy, b.workload(0), b.workload(b.eventSeq*13), port)
			patch, err := json.Marshal(map[string]any{"spec": p.Spec})
			if err != nil {
				return err
			}
			sent := time.Now()
			if _, err := b.client.NetworkingV1().NetworkPolicies(p.Namespace).Patch(ctx, p.Name, types.MergePatchType, patch, metav1.PatchOptions{}); err != nil {
				return fmt.Errorf("patch policy: %w", err)
			}
			responded := time.Now()
			committed, err := awaitElement(commits, binary.BigEndian.AppendUint16(nil, uint16(port)))
			fromRequest = append(fromRequest, committed.Sub(sent).Seconds()*1000)
			fromResponse = append(fromResponse, max(0, committed.Sub(responded).Seconds()*1000))
			return err
		})
	})
	if err != nil {
		return err
	}
	b.results.add(rowLatency.withVariant("p50"), quantile(fromRequest, 0.5))
	b.results.add(rowLatency.withVariant("p99"), quantile(fromRequest, 0.99))
	b.results.add(rowAgentLatency.withVariant("p50"), quantile(fromResponse, 0.5))
	b.results.add(rowAgentLatency.withVariant("p99"), quantile(fromResponse, 0.99))
	b.results.add(rowEditCPU, 1000*all[0].cpuSeconds/editsPerRound)
	b.results.add(rowEditBytes, all[0].apiKB/editsPerRound)
	return nil
}

// measureRemotePeers starts pods on simulated nodes that a policy of the first node allows, each as soon as the previous
// one is allowed. It records the time from the request that creates a pod until its IP is in the first node's nftables,
// and the requests that the agents make meanwhile.
func (b *bench) measureRemotePeers(ctx context.Context) error {
	// Let the agent's rate limit recover from the earlier phases.
	if err := sleep(ctx, max(settleTime, peersPerBurst*time.Duration(b.Nodes)*policyListDelayPerNode)); err != nil {
		return err
	}
	socket, commits, err := watchCommits(b.agents[0].netns)
	if err != nil {
		return err
	}
	defer socket.Close()
	listsBefore, inSchemaBefore, err := b.servedLists(ctx)
	if err != nil {
		return err
	}
	var delays []float64
	all, err := b.measureCosts(ctx, func() error {
		return b.repeatEvent(peersPerRound, func() error {
			created := time.Now()
			p, err := b.startPod(ctx, b.peerOfPolicy(0), b.simulatedNode())
			if err != nil {
				return err
			}
			committed, err := awaitElement(commits, netip.MustParseAddr(p.address).AsSlice())
			delays = append(delays, committed.Sub(created).Seconds()*1000)
			return errors.Join(err, b.stopPod(ctx, p))
		})
	})
	lists, inSchema, errLists := b.servedLists(ctx)
	if err := errors.Join(err, errLists); err != nil {
		return err
	}
	b.results.add(rowPeerDelay.withVariant("p50"), quantile(delays, 0.5))
	b.results.add(rowPeerDelay.withVariant("p99"), quantile(delays, 0.99))
	b.results.add(rowPeerLists, (lists-listsBefore)/peersPerRound)
	b.results.add(rowPeerSchemaLists, (inSchema-inSchemaBefore)/peersPerRound)
	b.results.add(rowPeerListRate, (lists-listsBefore)/all[0].elapsedSeconds)
	b.results.add(rowPeerBytes, all[0].apiKB/peersPerRound)
	b.results.add(rowPeerCPU, 1000*all[0].cpuSeconds/peersPerRound)
	return nil
}

// awaitElement waits for the commit that adds a key to a set, and then until no commit has followed for quietTime. It
// returns the time of the last commit.
func awaitElement(commits <-chan nftCommit, key []byte) (last time.Time, err error) {
	timeout := time.After(commitTimeout)
	for {
		select {
		case c, ok := <-commits:
			if !ok {
				return last, errors.New("lost nftables events")
			}
			if !last.IsZero() || bytes.Contains(c.newElements, key) {
				last, timeout = c.at, time.After(quietTime)
			}
		case <-timeout:
			if last.IsZero() {
				err = fmt.Errorf("the key %x did not reach nftables within %s", key, commitTimeout)
			}
			return last, err
		}
	}
}
