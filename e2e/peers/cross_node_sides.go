package peers

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/window"
)

const (
	bareSide = "bare"
	kithSide = "kith"

	bareDevice = "wg0"
	// controlSocketDir is where wg and wgctrl look for wireguard-go.
	controlSocketDir = "/var/run/wireguard"
)

// side is one way to connect pods on two nodes.
type side struct {
	key      string // value of its nodes' label, and part of its pods' names
	name     string // column title
	note     string // sentences that describe its setup
	runsKith bool   // Kith's agent enforces the policies
	image    func(context.Context) (archive string, err error)
	install  func(context.Context, *side) error

	archive        string         // path of the image's archive
	nodes          []cluster.Node // the client's node and the server's
	client, server *window.Endpoint
	pids           []int // processes of its agents and of wireguard-go
}

// newSides returns the sides in the order of their columns. release is empty, or the commit of a release.
func (l *crossNodeLab) newSides(release string) ([]*side, error) {
	kithImage := func(context.Context) (string, error) { return l.kithImage, nil }
	sides := []*side{
		{key: bareSide, name: "bare WireGuard", image: kithImage, install: l.installTunnel,
			note: "A veth per pod and one tunnel, without netfilter rules, conntrack or policies."},
		{key: "proxy", name: "with kube-proxy", image: kithImage, install: l.installTunnel,
			note: "The same with the rules of kube-proxy and the kubelet, and therefore with conntrack."},
		{key: kithSide, name: "Kith", runsKith: true, image: kithImage,
			install: func(ctx context.Context, s *side) error {
				return l.awaitDaemonSets(ctx, s, "kith", "kith-wireguard")
			},
			note: "The default configuration, with kube-proxy. Policies isolate both pods."},
	}
	if release == "" {
		return sides, nil
	}
	latest := artifacts.LatestRelease()
	if release != latest.Commit {
		return nil, fmt.Errorf("release %q: want %s", release, latest.Commit)
	}
	return append(sides, l.releaseSide(latest)), nil
}

// releaseSide runs a release's DaemonSets beside the checkout's, as during a rolling upgrade.
func (l *crossNodeLab) releaseSide(r artifacts.Release) *side {
	return &side{key: "release", name: "Kith " + r.Version, runsKith: true,
		note:  "Release " + r.Commit + " from its own image, set up like Kith.",
		image: func(ctx context.Context) (string, error) { return l.builder.ReleaseImage(ctx, r) },
		install: func(ctx context.Context, s *side) error {
			root, err := os.MkdirTemp("", "kith-release-")
			if err != nil {
				return err
			}
			defer os.RemoveAll(root)
			if err := l.builder.ExportCommit(ctx, r.Commit, root, "deploy/kith.yaml"); err != nil {
				return err
			}
			sets, err := kithDaemonSets(root, s.key)
			if err != nil {
				return err
			}
			return l.runDaemonSets(ctx, s, sets...)
		},
	}
}

// kithDaemonSets returns copies of the DaemonSets of the source tree at root, which run only on one side's nodes and do
// not conflict with the originals.
func kithDaemonSets(root, key string) ([]*appsv1.DaemonSet, error) {
	manifest, err := kithManifest(root, key)
	if err != nil {
		return nil, err
	}
	sets, _, err := splitDaemonSets(manifest)
	for _, set := range sets {
		set.Name += "-" + key
		set.Spec.Selector.MatchLabels[nodeLabel], set.Spec.Template.Labels[nodeLabel] = key, key
	}
	return sets, err
}

// wireGuardGoDaemonSet returns Kith's DaemonSet of wireguard-go, changed to serve bareDevice on a side's nodes. The
// process therefore has the same program, memory limit and CPU weight on every side.
func wireGuardGoDaemonSet(root, key string) (*appsv1.DaemonSet, error) {
	sets, err := kithDaemonSets(root, key)
	i := slices.IndexFunc(sets, func(set *appsv1.DaemonSet) bool { return set.Name == "kith-wireguard-"+key })
	if err != nil || i < 0 {
		return nil, errors.Join(errors.New("read the DaemonSet kith-wireguard"), err)
	}
	pod := &sets[i].Spec.Template.Spec
	pod.Containers[0].Args = append(pod.Containers[0].Args, "--devices="+bareDevice)
	for _, v := range pod.Volumes {
		if v.Name == "wireguard" {
			v.HostPath.Path = controlSocketDir
		}
	}
	return sets[i], nil
}

func (l *crossNodeLab) startWireGuardGo(ctx context.Context, s *side) error {
	set, err := wireGuardGoDaemonSet(filepath.Dir(l.builder.Module), s.key)
	if err != nil {
		return err
	}
	return l.runDaemonSets(ctx, s, set)
}

func (l *crossNodeLab) runDaemonSets(ctx context.Context, s *side, sets ...*appsv1.DaemonSet) error {
	var names []string
	for _, set := range sets {
		if _, err := l.client.AppsV1().DaemonSets(set.Namespace).Create(ctx, set, metav1.CreateOptions{}); err != nil {
			return err
		}
		names = append(names, set.Name)
	}
	return l.awaitDaemonSets(ctx, s, names...)
}

// awaitDaemonSets waits until each DaemonSet is ready on all nodes of a side.
func (l *crossNodeLab) awaitDaemonSets(ctx context.Context, s *side, names ...string) error {
	condition := fmt.Sprintf("--for=jsonpath={.status.numberReady}=%d", len(s.nodes))
	_, err := l.Kubectl(ctx, slices.Concat([]string{"-n", "kith-system", "wait", condition, "--timeout=180s", "daemonset"}, names)...)
	return err
}

// installTunnel connects a side's nodes with a WireGuard tunnel and a route, and gives their pods the plugin ptp.
func (l *crossNodeLab) installTunnel(ctx context.Context, s *side) error {
	script := `echo "$1" | wg set $0 listen-port 51820 private-key /dev/stdin peer "$2" endpoint "$3:51820" allowed-ips "$4"
ip link set $0 mtu "$5" up
ip route add "$4" dev $0`
	if l.wireGuard == kernelWireGuard {
		script = "ip link add $0 type wireguard\n" + script
	} else if err := l.startWireGuardGo(ctx, s); err != nil {
		return err
	}
	var private, public [2]string
	for i := range private {
		key, err := ecdh.X25519().GenerateKey(rand.Reader)
		if err != nil {
			return err
		}
		private[i], public[i] = base64.StdEncoding.EncodeToString(key.Bytes()), base64.StdEncoding.EncodeToString(key.PublicKey().Bytes())
	}
	for i, n := range s.nodes {
		peer := s.nodes[1-i]
		cidr, err := l.awaitPodCIDR(ctx, peer.Name)
		if err != nil {
			return err
		}
		_, err = l.ExecOutput(n.Name, "sh", "-ec", script, bareDevice, private[i], public[1-i], peer.Addresses[0].String(), cidr, strconv.Itoa(podMTU))
		if err = errors.Join(err, l.installPTPConfig(ctx, n.Name)); err != nil {
			return err
		}
	}
	return nil
}
