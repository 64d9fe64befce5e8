package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// Traffic to node IPs must leave the mesh while the agents still run. Afterwards, nothing removes a node's routes into
// the tunnel, and they lead nowhere once wireguard-go stops, or the peer reboots or is cleaned up.
//
// Two nodes tunnel this traffic only while both have overlay.NodeTrafficAnnotation, and a configured agent accepts it
// from the tunnel regardless. Removing the annotations therefore switches all nodes without loss and without a rollout,
// which a dead node would hold up.
//
// The pods' connections to nodes (overlay.FromPods) need none of this. No node depends on them, and they last as long
// as the tunnels between pods.

// confirmTimeout is how long the agents get to confirm that node traffic has left the mesh. They need milliseconds.
const confirmTimeout = 45 * time.Second

// NodeTraffic describes which of the nodes' own connections use the mesh.
type NodeTraffic struct {
	// Encrypted is true if encryptNodes is in effect on a node.
	Encrypted bool
	// Sites is true if the mesh connects nodes of different sites.
	Sites bool
}

// NodeTrafficOf derives the NodeTraffic from the annotations that the agents have set on their Nodes.
func NodeTrafficOf(nodes []corev1.Node) (t NodeTraffic) {
	sites := map[string]bool{}
	for _, n := range nodes {
		if mode := nodeTrafficMode(&n); mode != "" {
			sites[n.Labels[overlay.SiteLabel]] = true
			t.Encrypted = t.Encrypted || mode == overlay.FromAllNodes
		}
	}
	t.Sites = len(sites) > 1
	return t
}

func nodeTrafficMode(n *corev1.Node) string {
	mode, _ := overlay.ParseNodeTraffic(n.Annotations[overlay.NodeTrafficAnnotation])
	return mode
}

// MayEncryptNodes reports whether a node may route traffic to other nodes into the mesh. It checks the configuration as
// well as the annotations: an earlier uninstallation may have removed the annotations while a stopped agent kept its
// routes.
func MayEncryptNodes(nodes []corev1.Node, s Settings) bool {
	return NodeTrafficOf(nodes).Encrypted || configuresEncryption(s) && slices.ContainsFunc(nodes, hasRunAgent)
}

func configuresEncryption(s Settings) bool {
	values, _ := ParseValues(s.Config) // a Settings.Config is always valid YAML
	text, _ := values["encryptNodes"].(string)
	configured, _ := strconv.ParseBool(text)
	return configured
}

func hasRunAgent(n corev1.Node) bool { return n.Annotations[claim.SigningKeyAnnotation] != "" }

// StopNodeEncryption takes the traffic between the nodes of each site out of the mesh, ahead of the agents' deletion.
// It returns the nodes whose agents have not confirmed that, which may still route into the tunnel.
func (i Installer) StopNodeEncryption(ctx context.Context, s Settings) (unconfirmed []corev1.Node, err error) {
	nodes, err := i.LinuxNodes(ctx)
	if err != nil || !MayEncryptNodes(nodes, s) {
		return nil, err
	}
	value := ""
	if NodeTrafficOf(nodes).Sites {
		value = overlay.FromOtherSites
	}
	names, err := i.limitNodeTraffic(ctx, value)
	if err != nil {
		return nil, err
	}
	// Read the Nodes again, because one may have become unreachable during the wait.
	nodes, err = i.LinuxNodes(ctx)
	return slices.DeleteFunc(nodes, func(n corev1.Node) bool { return !slices.Contains(names, n.Name) || !hasRunAgent(n) }), err
}

// limitNodeTraffic changes every Node's overlay.NodeTrafficAnnotation to value, and waits for the agents to follow. It
// returns the nodes whose agents have not confirmed that. Without agents, it changes nothing.
func (i Installer) limitNodeTraffic(ctx context.Context, value string) (unconfirmed []string, err error) {
	agents, err := i.Agents(ctx)
	if errors.Is(err, cluster.ErrNotInstalled) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	i.Printf("Moving traffic between node IPs out of the mesh.")
	if err := i.takeOverAnnotations(ctx); err != nil {
		return nil, err
	}
	var nodes []corev1.Node
	annotate := func() (err error) { nodes, err = i.setNodeTraffic(ctx, value); return err }
	if err := i.pollAndReport(ctx, i.StepTimeout, annotate); err != nil {
		return nil, fmt.Errorf("change the annotation %s: %w", overlay.NodeTrafficAnnotation, err)
	}
	err = i.pollAndReport(ctx, min(i.StepTimeout, confirmTimeout), func() error {
		// Set the annotations again, because an agent's write may have been in flight when the agent lost its
		// permission.
		if err := annotate(); err != nil {
			return err
		}
		var pending []string
		if agents, pending = i.stillTunneling(ctx, agents, nodes, value); len(pending) > 0 {
			return pendingNodesError{pending, "the agent has not confirmed that node traffic has left the mesh"}
		}
		return nil
	})
	if _, timedOut := errors.AsType[pendingNodesError](err); err != nil && !timedOut {
		return nil, err
	}
	for _, a := range agents {
		unconfirmed = append(unconfirmed, a.Node)
	}
	return unconfirmed, nil
}

// takeOverAnnotations stops the agents from restoring their annotations, and lets the user change them. The agents keep
// their permission to watch Nodes.
func (i Installer) takeOverAnnotations(ctx context.Context) error {
	if err := i.revokePatches(ctx, "nodes", "nodes/status"); err != nil {
		return err
	}
	const binding = "kith-annotations"
	err := i.Retry(ctx, func() error {
		return ignoreNotFound(i.API.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings().Delete(ctx, binding, metav1.DeleteOptions{}))
	})
	if err != nil {
		return fmt.Errorf("delete ValidatingAdmissionPolicyBinding %s: %w", binding, err)
	}
	return nil
}

// revokePatches takes away the agents' permission to patch the given resources.
func (i Installer) revokePatches(ctx context.Context, resources ...string) error {
	roles := i.API.RbacV1().ClusterRoles()
	err := i.Retry(ctx, func() error {
		role, err := roles.Get(ctx, cluster.DaemonSetName, metav1.GetOptions{})
		if err != nil {
			return ignoreNotFound(err)
		}
		role.Rules = withoutPatches(role.Rules, resources)
		_, err = roles.Update(ctx, role, metav1.UpdateOptions{FieldManager: fieldManager})
		return err
	})
	if err != nil {
		return fmt.Errorf("update ClusterRole %s: %w", cluster.DaemonSetName, err)
	}
	return nil
}

func withoutPatches(rules []rbacv1.PolicyRule, resources []string) (kept []rbacv1.PolicyRule) {
	for _, r := range rules {
		if slices.ContainsFunc(r.Resources, func(name string) bool { return slices.Contains(resources, name) }) {
			r.Verbs = slices.DeleteFunc(slices.Clone(r.Verbs), func(verb string) bool { return verb == "patch" })
		}
		if len(r.Verbs) > 0 {
			kept = append(kept, r)
		}
	}
	return kept
}

// setNodeTraffic replaces overlay.NodeTrafficAnnotation with value on the Nodes that have it, and returns all Nodes. No
// error is permanent, because the API server enforces an admission policy for a moment after its deletion.
func (i Installer) setNodeTraffic(ctx context.Context, value string) ([]corev1.Node, error) {
	nodes, err := i.LinuxNodes(ctx)
	if err != nil {
		return nil, err
	}
	var group errgroup.Group
	group.SetLimit(cluster.Concurrency)
	for _, n := range nodes {
		if old := n.Annotations[overlay.NodeTrafficAnnotation]; old == "" || old == value {
			continue
		}
		group.Go(func() error {
			return ignoreNotFound(i.EditNode(ctx, n.Name, func(n *corev1.Node) {
				if delete(n.Annotations, overlay.NodeTrafficAnnotation); value != "" {
					metav1.SetMetaDataAnnotation(&n.ObjectMeta, overlay.NodeTrafficAnnotation, value)
				}
			}))
		})
	}
	return nodes, group.Wait()
}

// stillTunneling returns the agents that have not confirmed the annotation value. reachable names the nodes of these
// agents, without the unreachable ones.
func (i Installer) stillTunneling(ctx context.Context, agents []cluster.Agent, nodes []corev1.Node, value string) (left []cluster.Agent, reachable []string) {
	byName := map[string]*corev1.Node{}
	for j := range nodes {
		byName[nodes[j].Name] = &nodes[j]
	}
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(cluster.Concurrency)
	for _, a := range agents {
		self := byName[a.Node]
		if self == nil {
			continue
		}
		group.Go(func() error {
			isReachable := !cluster.NodeUnreachable(self)
			if isReachable && i.hasLeftMesh(ctx, a, byName, value) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			if left = append(left, a); isReachable {
				reachable = append(reachable, a.Node)
			}
			return nil
		})
	}
	_ = group.Wait()
	slices.Sort(reachable)
	return left, reachable
}

func (i Installer) hasLeftMesh(ctx context.Context, a cluster.Agent, nodes map[string]*corev1.Node, value string) bool {
	status := i.AgentStatus(ctx, a)
	if status.Report == nil || status.Error != "" {
		return false
	}
	for _, p := range status.Report.Peers {
		peer := nodes[p.Node]
		mayStay := value == overlay.FromOtherSites && peer != nil && peer.Labels[overlay.SiteLabel] != nodes[a.Node].Labels[overlay.SiteLabel]
		if p.NodeTrafficEncrypted && !mayStay {
			return false
		}
	}
	return true
}
