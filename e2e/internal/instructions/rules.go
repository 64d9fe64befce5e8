package instructions

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/trafficmngr/iptables"
)

// nodeRules has the rules of one node.
type nodeRules struct {
	Flannel    string // output of iptables-save with flannel alone
	KubeRouter string // output of iptables-save with flannel and kube-router
	IPSets     string // output of ipset save
	// MiddlePodIP is the pod to measure. kube-router compares a packet with one pod's IP after another, in a random
	// order, so the pod in the middle has the typical cost.
	MiddlePodIP string
}

func (j job) kubeconfig() string { return filepath.Join(j.Cluster.Dir, "kubeconfig") }

// generateRules replaces the rules of this process's network namespace with those of a node, and returns them.
func (j job) generateRules(ctx context.Context, node, pods int) (r nodeRules, err error) {
	if _, err := output(ctx, "sh", "-ec", "for table in filter nat; do iptables -t $table -F; iptables -t $table -X; done; ipset flush"); err != nil {
		return r, err
	}
	if r.Flannel, err = runFlannel(ctx, node); err != nil {
		return r, fmt.Errorf("run flannel: %w", err)
	}
	if r.KubeRouter, err = j.runKubeRouter(ctx, node, pods); err != nil {
		return r, fmt.Errorf("run kube-router: %w", err)
	}
	r.MiddlePodIP = podsInRuleOrder(r.KubeRouter)[(pods-1)/2]
	r.IPSets, err = output(ctx, "ipset", "save")
	return r, err
}

// runFlannel adds the rules of flannel with --ip-masq, and returns the output of iptables-save.
func runFlannel(ctx context.Context, node int) (string, error) {
	const resyncSeconds, disableRandomFully = 3600, false
	_, clusterNet, errCluster := net.ParseCIDR(clusterCIDR)
	_, nodeNet, errNode := net.ParseCIDR(podCIDR(node))
	var manager iptables.IPTablesManager
	if err := errors.Join(errCluster, errNode, manager.Init(ctx)); err != nil {
		return "", err
	}
	v4, v6, own := ip.FromIPNet(clusterNet), ip.IP6Net{}, &lease.Lease{Subnet: ip.FromIPNet(nodeNet)}
	manager.SetupAndEnsureForwardRules(ctx, v4, v6, resyncSeconds)
	if err := manager.SetupAndEnsureMasqRules(ctx, v4, own.Subnet, v4, v6, v6, v6, own, resyncSeconds, disableRandomFully); err != nil {
		return "", err
	}
	// flannel only logs a failure to write its rules.
	return awaitRules(ctx, func(rules string) bool {
		return strings.Contains(rules, "-A FLANNEL-FWD") && strings.Contains(rules, "-A FLANNEL-POSTRTG")
	})
}

// runKubeRouter runs kube-router's policy controller until it has rules for all pods, and returns the output of
// iptables-save.
func (j job) runKubeRouter(ctx context.Context, node, pods int) (string, error) {
	log, err := os.Create(filepath.Join(j.Cluster.Logs, "kube-router.log"))
	if err != nil {
		return "", err
	}
	defer log.Close()
	router := exec.CommandContext(ctx, j.KubeRouter, "--run-firewall=true", "--run-router=false", "--run-service-proxy=false",
		"--service-cluster-ip-range=10.96.0.0/16", "--kubeconfig="+j.kubeconfig(), "--hostname-override="+nodeName(node))
	router.Stdout, router.Stderr = log, log
	if err := router.Start(); err != nil {
		return "", err
	}
	hasAllPods := func(rules string) bool { return len(podsInRuleOrder(rules)) == pods }
	_, err = awaitRules(ctx, hasAllPods)
	// kube-router finishes its current update before it exits, and leaves its rules in place.
	if err := errors.Join(err, router.Process.Signal(syscall.SIGTERM), router.Wait()); err != nil {
		return "", err
	}
	return awaitRules(ctx, hasAllPods)
}

// podsInRuleOrder returns the pod IPs in kube-router's forward chain.
func podsInRuleOrder(rules string) (ips []string) {
	jump := regexp.MustCompile(`(?m)^-A KUBE-ROUTER-FORWARD -d (\S+)/32 .* -j KUBE-POD-FW-`)
	for _, match := range jump.FindAllStringSubmatch(rules, -1) {
		ips = append(ips, match[1])
	}
	return slices.Compact(ips)
}

// awaitRules returns the first output of iptables-save that is complete.
func awaitRules(ctx context.Context, isComplete func(rules string) bool) (string, error) {
	for deadline := time.Now().Add(3 * time.Minute); time.Now().Before(deadline); time.Sleep(time.Second) {
		if rules, err := output(ctx, "iptables-save"); err != nil || isComplete(rules) {
			return rules, err
		}
	}
	return "", errors.New("its rules are incomplete after three minutes")
}

func output(ctx context.Context, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run %s: %w", cmd, err)
	}
	return string(out), nil
}
