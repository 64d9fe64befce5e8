package peers

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/window"
)

const (
	benchNamespace = "peers"
	policyCount    = 1000
	// One in every serverPolicyStride of the policies selects the server pod.
	serverPolicyStride = 100
	podTimeout         = 2 * time.Minute
)

// These are the values of the pods' role label. A client may connect to servers and targets, which accept only clients.
// Targets are the short-lived pods of the pod start and churn measurements. No permanent policy selects the plain
// client or the plain server.
const (
	roleClient      = "client"
	roleServer      = "server"
	roleTarget      = "target"
	rolePlainClient = "free"
	rolePlainServer = "open"
)

func (l *Lab) createPolicies(ctx context.Context) error {
	all := []*networkingv1.NetworkPolicy{
		ingressPolicy("target", roleTarget, roleClient),
		clientPolicy(),
	}
	for i := len(all); i < policyCount; i++ {
		subject, peer := fmt.Sprintf("app%d", i), fmt.Sprintf("client%d", i)
		if i%serverPolicyStride == 0 {
			subject = roleServer
		}
		if i == serverPolicyStride {
			peer = roleClient
		}
		all = append(all, ingressPolicy(fmt.Sprintf("p%d", i), subject, peer))
	}
	return l.submitPolicies(ctx, all...)
}

func (l *Lab) submitPolicies(ctx context.Context, all ...*networkingv1.NetworkPolicy) error {
	for _, p := range all {
		if _, err := l.client.NetworkingV1().NetworkPolicies(benchNamespace).Create(ctx, p, metav1.CreateOptions{}); err != nil && !apierrors.IsAlreadyExists(err) {
			return err
		}
	}
	return nil
}

// clientPolicy isolates the clients in both directions.
func clientPolicy() *networkingv1.NetworkPolicy {
	return newPolicy("client", roleClient, networkingv1.NetworkPolicySpec{
		PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress},
		Egress:      []networkingv1.NetworkPolicyEgressRule{{To: peersWithRoles(roleServer, roleTarget)}}})
}

func ingressPolicy(name, role, peerRole string) *networkingv1.NetworkPolicy {
	return newPolicy(name, role, networkingv1.NetworkPolicySpec{Ingress: []networkingv1.NetworkPolicyIngressRule{{From: peersWithRoles(peerRole)}}})
}

func newPolicy(name, role string, spec networkingv1.NetworkPolicySpec) *networkingv1.NetworkPolicy {
	spec.PodSelector.MatchLabels = map[string]string{"role": role}
	return &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: spec}
}

func peersWithRoles(names ...string) (peers []networkingv1.NetworkPolicyPeer) {
	for _, name := range names {
		peers = append(peers, networkingv1.NetworkPolicyPeer{PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{"role": name}}})
	}
	return peers
}

// createPod creates a pod that only runs pause. The benchmark opens the sockets in the pod's network namespace itself.
func (l *Lab) createPod(ctx context.Context, name, role, node string) error {
	noGracePeriod := int64(0)
	_, err := l.client.CoreV1().Pods(benchNamespace).Create(ctx, &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"role": role}},
		Spec: corev1.PodSpec{
			NodeName: node, TerminationGracePeriodSeconds: &noGracePeriod,
			Tolerations: []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			Containers:  []corev1.Container{{Name: "pause", Image: artifacts.PauseImage}},
		},
	}, metav1.CreateOptions{})
	if apierrors.IsAlreadyExists(err) {
		return nil
	}
	return err
}

// createPermanentPods creates the pods that exist during the whole benchmark.
func (l *Lab) createPermanentPods(ctx context.Context) error {
	var all []podGroup
	for _, c := range l.contenders {
		if c.skipReason == nil {
			all = append(all, podGroup{c.node, c.key, permanentRoles()})
		}
	}
	return l.createEndpoints(ctx, all)
}

// podGroup describes the pods of one node. Each is named ROLE-KEY.
type podGroup struct {
	node, key string
	roles     []string
}

// createEndpoints creates pods, and adds their network namespaces to l.endpoints.
func (l *Lab) createEndpoints(ctx context.Context, groups []podGroup) error {
	ctx, cancel := context.WithTimeout(ctx, podTimeout)
	defer cancel() // also stops the namespace watches
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		if _, err := l.client.CoreV1().ServiceAccounts(benchNamespace).Get(ctx, "default", metav1.GetOptions{}); err == nil {
			break
		}
	}
	var mu sync.Mutex
	at := map[netip.Addr]*window.Endpoint{}
	found := func(e *window.Endpoint) {
		mu.Lock()
		defer mu.Unlock()
		at[e.Address] = e
	}
	for _, c := range groups {
		root, err := l.NodeRootDir(c.node)
		if err != nil {
			return err
		}
		if err := window.WatchPods(ctx, window.WatchedNode{Node: c.node, Root: root, Family: unix.AF_INET}, found); err != nil {
			return err
		}
		for _, role := range c.roles {
			if err := l.createPod(ctx, role+"-"+c.key, role, c.node); err != nil {
				return err
			}
			l.endpoints[role+"-"+c.key] = nil
		}
	}
	for name := range l.endpoints {
		for l.endpoints[name] == nil {
			p, err := l.client.CoreV1().Pods(benchNamespace).Get(ctx, name, metav1.GetOptions{})
			if err != nil {
				return fmt.Errorf("wait for the address of pod %s: %w", name, err)
			}
			address, _ := netip.ParseAddr(p.Status.PodIP)
			mu.Lock()
			l.endpoints[name] = at[address]
			mu.Unlock()
			if l.endpoints[name] == nil {
				time.Sleep(100 * time.Millisecond)
			}
		}
	}
	return nil
}

// podEndpoint returns the endpoint of the pod with the given role on a contender's node.
func (l *Lab) podEndpoint(role string, c *contender) *window.Endpoint {
	return l.endpoints[role+"-"+c.key]
}

// permanentRoles returns the roles for which every node has a pod during the whole benchmark.
func permanentRoles() []string {
	return []string{roleClient, roleServer, rolePlainClient, rolePlainServer}
}

// deleteTargetPods deletes the pods with roleTarget, and waits until the node has removed their network namespaces,
// which happens seconds after the pods disappear from the API.
func (l *Lab) deleteTargetPods(ctx context.Context, c *contender) error {
	root, err := l.NodeRootDir(c.node)
	if err != nil {
		return err
	}
	noGracePeriod := int64(0)
	selector := metav1.ListOptions{LabelSelector: "role=" + roleTarget}
	pods := l.client.CoreV1().Pods(benchNamespace)
	if err := pods.DeleteCollection(ctx, metav1.DeleteOptions{GracePeriodSeconds: &noGracePeriod}, selector); err != nil {
		return err
	}
	return l.awaitPods(ctx, selector, func(all []corev1.Pod) bool {
		networks, err := filepath.Glob(filepath.Join(root, "run/netns/cni-*"))
		return err == nil && len(all) == 0 && len(networks) <= len(permanentRoles())
	})
}

// awaitPods polls the pods that match options until done returns true, or podTimeout expires.
func (l *Lab) awaitPods(ctx context.Context, options metav1.ListOptions, done func([]corev1.Pod) bool) error {
	var phases []string
	for start := time.Now(); time.Since(start) < podTimeout; time.Sleep(100 * time.Millisecond) {
		all, err := l.client.CoreV1().Pods(benchNamespace).List(ctx, options)
		if err != nil {
			return err
		}
		if done(all.Items) {
			return nil
		}
		phases = nil
		for _, p := range all.Items {
			phases = append(phases, p.Name+" "+string(p.Status.Phase))
		}
	}
	return fmt.Errorf("pods with %s are not as they should be after %s: %v", options.LabelSelector, podTimeout, phases)
}
