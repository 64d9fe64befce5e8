//go:build kernel

package staterecovery

import (
	"bytes"
	"encoding/json"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"
	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/internal/kithtest"
)

// testNode has a real IPAM store and real veths, and a result cache that libcni writes.
type testNode struct {
	t                 *testing.T
	ipamDir, cacheDir string
	links             *veth.Links
	store             *ipam.Store
}

// onFullNode calls test on a node whose two IPv4 addresses belong to the pods b and c. Pod c has reused the IP of a
// deleted pod, which still owns that IP in the first lines of the journal.
func onFullNode(t *testing.T, test func(*testNode)) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		n := &testNode{t: t, ipamDir: t.TempDir(), cacheDir: t.TempDir(), links: veth.New("/proc/sys")}
		n.restartAgent()
		defer func() { _ = n.store.Close() }()
		deleted := n.addPod("a")
		n.addPod("b")
		must(t, errors.Join(n.links.Delete(t.Context(), deleted.HostInterface), n.store.Release(deleted.Key)))
		n.addPod("c")
		test(n)
	})
}

func (n *testNode) journalPath() string { return filepath.Join(n.ipamDir, "addresses") }

func (n *testNode) restartAgent() {
	if n.store != nil {
		must(n.t, n.store.Close())
	}
	recovery := &AttachmentRecovery{Log: slog.New(slog.DiscardHandler), Links: n.links, CacheDir: n.cacheDir}
	store, err := recovery.OpenStore(n.ipamDir)
	must(n.t, err)
	store.SetExcludedIPsFunc(func(cni.Pod) []netip.Addr { return recovery.ReservedIPs() })
	must(n.t, store.SetCIDRs(kithtest.Prefixes("10.1.0.0/30", "10.1.1.0/30", "fd00::/64")))
	n.store = store
}

func (n *testNode) addPod(name string) cni.Attachment {
	t := n.t
	a, err := n.store.Allocate(cni.NewAttachment(cni.Request{
		Key: cni.Key{ContainerID: name, IfName: "eth0"}, Netns: kithtest.Sandbox(t), Config: cni.NetConf{Name: "pods"},
		Pod: cni.Pod{Namespace: "shop", Name: name, UID: "uid-" + name},
	}, 1420))
	must(t, err)
	must(t, errors.Join(n.links.Create(t.Context(), a, func() error { return nil }), n.store.Commit(a.Key)))
	result, err := json.Marshal(cni.Result(a, nil))
	bin := t.TempDir()
	must(t, errors.Join(err, os.WriteFile(filepath.Join(bin, "kith-cni"), []byte("#!/bin/sh\necho '"+string(result)+"'\n"), 0o700)))
	list, err := libcni.ConfListFromBytes([]byte(`{"cniVersion": "1.1.0", "name": "pods", "plugins": [{"type": "kith-cni"}]}`))
	must(t, err)
	_, err = libcni.NewCNIConfigWithCacheDir([]string{bin}, n.cacheDir, nil).AddNetworkList(t.Context(), list, &libcni.RuntimeConf{
		ContainerID: name, IfName: a.IfName, NetNS: a.Netns,
		Args: [][2]string{{"K8S_POD_NAMESPACE", a.Pod.Namespace}, {"K8S_POD_NAME", name}, {"K8S_POD_UID", a.Pod.UID}},
	})
	must(t, err)
	return a
}

func (n *testNode) expectOnlyAttachments(when string, want []cni.Attachment) {
	n.t.Helper()
	if got := n.store.List(); !reflect.DeepEqual(got, want) {
		n.t.Errorf("%s: got the attachments %+v, want %+v", when, got, want)
	}
	if err := n.store.Available(); !errors.Is(err, cni.ErrExhausted) {
		n.t.Errorf("%s: got %v, want no free IP", when, err)
	}
}

func TestRunningPodsAreRecoveredFromDamagedJournal(t *testing.T) {
	onFullNode(t, func(n *testNode) {
		want := n.store.List()
		journal, err := os.ReadFile(n.journalPath())
		must(t, err)
		check := func(when string, damage error) {
			must(t, damage)
			n.restartAgent()
			n.expectOnlyAttachments(when, want)
			if got := Problems(time.Now(), n.ipamDir); len(got) != 1 {
				t.Errorf("%s: got the problems %v, want one", when, got)
			}
			must(t, os.Remove(n.journalPath()+".damaged"))
			n.restartAgent()
			if got := Problems(time.Now(), n.ipamDir); len(got) != 0 {
				t.Errorf("%s: got the problems %v with the rebuilt journal, want none", when, got)
			}
		}
		for kind, damage := range damages() {
			check(kind, os.WriteFile(n.journalPath(), damage(bytes.Clone(journal)), 0o600))
		}
		length := 0
		for line := range bytes.Lines(journal) {
			check("truncated before "+string(line), os.WriteFile(n.journalPath(), journal[:length], 0o600))
			length += len(line)
		}
		check("missing", os.Remove(n.journalPath()))
		link, err := netlink.LinkByName(want[0].HostInterface)
		must(t, err)
		check("missing, with a veth down", errors.Join(netlink.LinkSetDown(link), os.Remove(n.journalPath())))
	})
}

func TestIPsFromBeforeRebootAreReusedLastDespiteLostJournal(t *testing.T) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		n := &testNode{t: t, ipamDir: t.TempDir(), cacheDir: t.TempDir(), links: veth.New("/proc/sys")}
		n.restartAgent()
		defer func() { _ = n.store.Close() }()
		before := n.addPod("a")
		must(t, errors.Join(n.links.Delete(t.Context(), before.HostInterface), os.Remove(n.journalPath())))
		n.restartAgent()
		n.restartAgent()
		first, last := n.addPod("b").Addresses[0], n.addPod("c").Addresses[0]
		if want := before.Addresses[0]; last != want {
			t.Errorf("got the IPs %s and %s, want %s last", first, last, want)
		}
	})
}

func TestIPOfUnidentifiedVethIsReservedUntilVethIsDeleted(t *testing.T) {
	all := damages()
	all["garbled"] = func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("10.1.1.2"), []byte("10.1.0.2")) }
	for kind, damage := range all {
		onFullNode(t, func(n *testNode) {
			before := n.store.List()
			changeFile(t, n.journalPath(), all["zeros"])
			changeFile(t, filepath.Join(n.cacheDir, "results", "pods-b-eth0"), damage)
			for range 2 {
				n.restartAgent()
				n.expectOnlyAttachments(kind, before[1:])
			}
			must(t, errors.Join(n.links.Delete(t.Context(), before[0].HostInterface), n.store.Available()))
		})
	}
}

func TestRuntimeCacheRevivesNoPodAfterReboot(t *testing.T) {
	onFullNode(t, func(n *testNode) {
		changeFile(t, n.journalPath(), damages()["zeros"])
		kithtest.InNamespace(t, kithtest.NewNamespace(t), n.restartAgent)
		if got, err := n.store.List(), n.store.Available(); len(got) != 0 || err != nil {
			t.Errorf("got the attachments %+v and the error %v, want neither", got, err)
		}
	})
}
