package scale

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const simulatedPeersAddress = "127.0.0.1:7000"

// StartSimulatedPeers creates ClusterOptions.Simulated Nodes, and starts the program simpeers as their agents. It first
// calls prepare with each one's state directory. If the program exits, onExit is called.
func (c *Cluster) StartSimulatedPeers(ctx context.Context, prepare func(stateDir string) error, onExit func(error)) error {
	b := c.bench
	states, kubeconfig := filepath.Join(b.Dir, "simpeers"), filepath.Join(b.Dir, "kubeconfig")
	var realNodes []string
	for index := range b.Agents {
		realNodes = append(realNodes, nodeName(index))
	}
	// The names decide which node of a pair starts a negotiation, so half of them sort before those of the real nodes.
	prefixes := []string{"batch", "web"}
	for index := b.Agents; index < b.Nodes; index++ {
		node := b.newNode(index)
		node.Name = fmt.Sprintf("%s-%04d", prefixes[index%2], index)
		_, err := b.client.CoreV1().Nodes().Create(ctx, node, metav1.CreateOptions{FieldManager: "kubelet"})
		if err := errors.Join(err, prepare(filepath.Join(states, node.Name))); err != nil {
			return fmt.Errorf("create node %s: %w", node.Name, err)
		}
	}
	if err := errors.Join(c.WriteKubeconfig(kubeconfig), runIPBatch(ctx, "route add local 10.90.0.0/16 dev lo")); err != nil {
		return err
	}
	// The state is copied to memory, because hundreds of peers would wait for one disk.
	cmd := exec.Command("unshare", "--mount", "sh", "-c", `mount -n -t tmpfs tmpfs /run && cp -a "$0" /run/state && exec "$@"`, states,
		filepath.Join(b.Bin, "simpeers"), "-state", "/run/state", "-kubeconfig", kubeconfig,
		"-real", strings.Join(realNodes, ","), "-listen", simulatedPeersAddress)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GOGC=200"}
	if _, err := b.startProcess("simpeers", cmd); err != nil {
		return err
	}
	go func() { onExit(fmt.Errorf("simpeers exited: %w", cmd.Wait())) }()
	return poll(ctx, time.Second, func() error {
		_, err := httpGet(ctx, http.DefaultClient, "http://"+simulatedPeersAddress+"/started")
		return err
	})
}

// CheckSimulatedPeers returns nil if every simulated peer has settled with the node, and reaches it through the tunnel.
func (n *Node) CheckSimulatedPeers(ctx context.Context) error {
	_, err := httpGet(ctx, http.DefaultClient, "http://"+simulatedPeersAddress+"/settled/"+n.Name)
	return err
}
