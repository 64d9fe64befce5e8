//go:build e2e

package e2e

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// selfcheckPolicy isolates the pod "back" for ingress.
const selfcheckPolicy = `
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed, namespace: selfcheck}
spec: {podSelector: {matchLabels: {app: back}}, policyTypes: [Ingress]}
`

// TestStatusReportsKernelPolicyMismatch checks that kith status reports a missing set element, a deleted chain, and
// another firewall's drop rule. The first two changes are sent through the agent's own netlink socket, to simulate a
// bug in the agent. Drift detection ignores changes from that socket, so only the pods' traffic can reveal them.
func TestStatusReportsKernelPolicyMismatch(t *testing.T) {
	if _, err := tableOwnerPortID(sharedCluster.Members[1].Name); errors.Is(err, errTableHasNoOwner) {
		t.Skip("NOT CHECKED here:", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	t.Cleanup(func() { discardNamespaces(t, "selfcheck") })
	applyYAML(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: selfcheck}\n")
	waitServiceAccounts(ctx, t, "selfcheck")
	node := sharedCluster.Members[1].Name
	applyYAML(ctx, t, agnhostPod("selfcheck", "front", sharedCluster.Members[0].Name)+agnhostPod("selfcheck", "back", node)+selfcheckPolicy)
	kubectl(ctx, t, "-n", "selfcheck", "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	address := kubectl(ctx, t, "-n", "selfcheck", "get", "pod", "back", "-o", "jsonpath={.status.podIP}")
	program := sharedCluster.CLI.Path
	connects := func() bool { return podConnects(ctx, t, "selfcheck", "front", address+":8080", time.Second) }
	if connects() {
		t.Fatal("the isolated pod is reachable")
	}
	key := nl.NewRtAttr(unix.NLA_F_NESTED|unix.NFTA_LIST_ELEM, nil)
	key.AddRtAttr(unix.NLA_F_NESTED|unix.NFTA_SET_ELEM_KEY, nil).AddRtAttr(unix.NFTA_DATA_VALUE, ipv4Bytes(address))
	elements := nl.NewRtAttr(unix.NLA_F_NESTED|unix.NFTA_SET_ELEM_LIST_ELEMENTS, nil)
	elements.AddChild(key)
	for _, fault := range []struct {
		name      string
		inject    func() error
		wantTexts []string
	}{
		{"a wrong element", func() error {
			return sendOnAgentSocket(node, tableMessage(unix.NFT_MSG_DELSETELEM, "isolatedingress4", elements))
		}, []string{"the kernel allowed selfcheck/front → selfcheck/back:8080 TCP at ingress, but the policies deny it", "of set isolatedingress4 was deleted"}},
		{"a deleted chain", func() error {
			return sendOnAgentSocket(node, tableMessage(unix.NFT_MSG_DELRULE, "forward_ingress"), tableMessage(unix.NFT_MSG_DELCHAIN, "forward_ingress"))
		}, []string{"chain forward_ingress was deleted"}},
		{"a foreign rule", func() error {
			return runInNodeNetns(node, "nft", "add table inet mine; add chain inet mine f { type filter hook forward priority 0; }; add rule inet mine f ip daddr "+address+" drop")
		}, []string{"another firewall drops pod traffic that policies may allow", "nft -a list chain inet mine f"}},
	} {
		if err := fault.inject(); err != nil {
			t.Fatalf("%s: %v", fault.name, err)
		}
		start := time.Now()
		for {
			connects()
			cmd := exec.CommandContext(ctx, program, "status")
			cmd.Env = append(os.Environ(), "KUBECONFIG="+sharedCluster.Kubeconfig())
			out, _ := cmd.CombinedOutput()
			missing := ""
			for _, s := range fault.wantTexts {
				if !strings.Contains(string(out), s) {
					missing = s
				}
			}
			if missing == "" {
				break
			}
			if time.Since(start) > waitTimeout {
				t.Fatalf("%s: kith status does not report %q:\n%s", fault.name, missing, out)
			}
		}
		t.Logf("%s: kith status reports it after %s", fault.name, time.Since(start).Round(time.Millisecond))
	}
	if err := runInNodeNetns(node, "nft", "delete table inet mine"); err != nil {
		t.Error(err)
	}
	if connects() {
		t.Error("the isolated pod is reachable after the repair")
	}
	if logged, err := sharedCluster.LoggedDisagreements(ctx); !strings.Contains(strings.Join(logged, "\n"), tamperedPod) {
		t.Errorf("the check for unexpected disagreements would miss this one: found %q, error %v", logged, err)
	}
}

func runInNodeNetns(node string, args ...string) error {
	_, err := commandOutput(context.Background(), append([]string{"nsenter", "--net=/run/netns/" + node}, args...)...)
	return err
}

func ipv4Bytes(address string) []byte {
	var b [4]byte
	_, _ = fmt.Sscanf(address, "%d.%d.%d.%d", &b[0], &b[1], &b[2], &b[3])
	return b[:]
}

// tableMessage builds an nftables netlink message about a named object in the table inet kith.
func tableMessage(typ int, name string, more ...*nl.RtAttr) []byte {
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|typ, 0)
	r.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_INET})
	r.AddData(nl.NewRtAttr(1, nl.ZeroTerminated("kith")))
	if name != "" {
		second := 2
		if typ == unix.NFT_MSG_DELCHAIN {
			second = unix.NFTA_CHAIN_NAME
		}
		r.AddData(nl.NewRtAttr(second, nl.ZeroTerminated(name)))
	}
	for _, a := range more {
		r.AddData(a)
	}
	return r.Serialize()
}

// sendOnAgentSocket sends an nftables batch through a duplicate of the agent's netlink socket. That socket owns the
// table, so the kernel rejects changes from any other socket.
func sendOnAgentSocket(node string, messages ...[]byte) error {
	const begin, end = 0x10, 0x11
	var batch []byte
	addDelimiter := func(typ int) {
		r := nl.NewNetlinkRequest(typ, 0)
		r.AddData(&nl.Nfgenmsg{ResId: binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.NFNL_SUBSYS_NFTABLES))})
		batch = append(batch, r.Serialize()...)
	}
	addDelimiter(begin)
	for _, m := range messages {
		batch = append(batch, m...)
	}
	addDelimiter(end)
	owner, err := tableOwnerPortID(node)
	if err != nil {
		return err
	}
	pids, err := sharedCluster.Processes(node, "kith-agent")
	if err != nil || len(pids) != 1 {
		return fmt.Errorf("agents of %s: %v, %w", node, pids, err)
	}
	process, err := unix.PidfdOpen(pids[0], 0)
	if err != nil {
		return err
	}
	defer unix.Close(process)
	files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pids[0]))
	if err != nil {
		return err
	}
	for _, f := range files {
		number, _ := strconv.Atoi(f.Name())
		fd, err := unix.PidfdGetfd(process, number, 0)
		if err != nil {
			continue
		}
		protocol, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
		name, _ := unix.Getsockname(fd)
		if address, ok := name.(*unix.SockaddrNetlink); ok && protocol == unix.NETLINK_NETFILTER && address.Pid == owner {
			return errors.Join(unix.Sendto(fd, batch, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}), unix.Close(fd))
		}
		_ = unix.Close(fd)
	}
	return fmt.Errorf("no socket of the agent has the port %d", owner)
}

var errTableHasNoOwner = errors.New("the table has no owner, which requires Linux 6.9")

// tableOwnerPortID returns the netlink port ID of the socket that owns Kith's table on a node.
func tableOwnerPortID(node string) (uint32, error) {
	ns, err := netns.GetFromName(node)
	if err != nil {
		return 0, err
	}
	defer ns.Close()
	s, err := nl.GetNetlinkSocketAt(ns, netns.None(), unix.NETLINK_NETFILTER)
	if err != nil {
		return 0, err
	}
	defer s.Close()
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, unix.NLM_F_ACK)
	r.Sockets = map[int]*nl.SocketHandle{unix.NETLINK_NETFILTER: {Socket: s}}
	r.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_INET})
	r.AddData(nl.NewRtAttr(unix.NFTA_TABLE_NAME, nl.ZeroTerminated("kith")))
	tables, err := r.Execute(unix.NETLINK_NETFILTER, 0)
	if err != nil || len(tables) == 0 {
		return 0, fmt.Errorf("read table: %d answers, %w", len(tables), err)
	}
	attributes, err := nl.ParseRouteAttr(tables[0][nl.SizeofNfgenmsg:])
	const attrOwner = 7
	for _, a := range attributes {
		if a.Attr.Type == attrOwner {
			return binary.BigEndian.Uint32(a.Value), nil
		}
	}
	return 0, cmp.Or(err, errTableHasNoOwner)
}
