// Package basics checks basic pod networking: pods reach each other, Services, DNS and an external host, and are
// reachable from that host and from their nodes.
//
// It works on any kind of Cluster with a pod network and no policies, and runs one subtest per check, over each IP
// family that pods have. All its objects are in one namespace, which it deletes afterward. It does not test the mesh
// itself, and only CheckOwnNodeDenied tests a policy.
package basics

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

// Cluster gives the checks access to a cluster and to an external host.
type Cluster interface {
	// Kubectl runs kubectl as administrator.
	Kubectl(ctx context.Context, args ...string) (string, error)
	// Apply applies manifests.
	Apply(ctx context.Context, manifests string) error
	// OutsideRun runs a command on the external host. That host must reach the nodes, have curl, and serve `agnhost
	// netexec` on port 8080.
	OutsideRun(ctx context.Context, args ...string) (string, error)
	// OutsideAddresses returns the external host's IPs.
	OutsideAddresses() []netip.Addr
	// Kubeconfig returns the path of the administrator's kubeconfig.
	Kubeconfig() string
}

const (
	namespace = "basics"
	nodePort  = "30080"
	hostPort  = "18080"
)

// podInfo is a pod's name, node and IPs.
type podInfo struct {
	name, node string
	addresses  []netip.Addr
}

// suite is a cluster with the test pods deployed.
type suite struct {
	Cluster
	kithPath        string                  // path of the kith CLI
	nodeIPs         map[string][]netip.Addr // InternalIPs by node name
	webPods         []podInfo               // one per node
	singlePod       podInfo                 // the pod of the one-replica Deployment "single"
	hostNetworkPods []podInfo               // one per node
	clusterIPs      map[string][]netip.Addr
}

// Run creates the test pods, runs all checks and deletes the pods. It uses `kith test` for the checks that the CLI
// covers.
func Run(t *testing.T, c Cluster, kith string) { (&suite{Cluster: c, kithPath: kith}).run(t, "") }

// RunServiceChecks is like Run, but runs only the checks that depend on kube-proxy.
func RunServiceChecks(t *testing.T, c Cluster, kith string) {
	(&suite{Cluster: c, kithPath: kith}).run(t, "KithTestServices NodePort HostPort DNS NodeAndPod")
}

// run runs the checks whose names are in the space-separated list only. If the list is empty, it runs all checks except
// KithTestServices, which KithTest includes.
func (s *suite) run(t *testing.T, only string) {
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Minute)
	defer cancel()
	t.Cleanup(func() {
		if _, err := s.Kubectl(context.Background(), "delete", "namespace", namespace, "--ignore-not-found", "--timeout=600s"); err != nil {
			t.Errorf("clean up: %v", err)
		}
	})
	if err := s.deployPods(ctx); err != nil {
		events, _ := s.Kubectl(context.Background(), "-n", namespace, "get", "pods,events", "-o", "wide")
		t.Fatalf("prepare: %v\n%s", err, events)
	}
	for _, check := range []struct {
		name string
		run  func(context.Context, *testing.T)
	}{
		{"EveryNodeReady", s.checkNodesReady},
		{"Families", s.checkIPFamilies},
		{"Probes", s.checkProbes},
		{"Exec", s.checkExec},
		{"Logs", s.checkLogs},
		{"KithTest", s.checkKithTest},
		{"PodToPodPing", s.checkPodToPodPing},
		{"NodePort", s.checkNodePort},
		{"HostPort", s.checkHostPort},
		{"DNS", s.checkDNS},
		{"PodToOutsideMasqueraded", s.checkPodToOutside},
		{"NodeAndPod", s.checkNodeAndPod},
		{"KithTestServices", s.checkKithTestServices},
	} {
		if only == "" && check.name != "KithTestServices" || slices.Contains(strings.Fields(only), check.name) {
			t.Run(check.name, func(t *testing.T) { check.run(ctx, t) })
		}
	}
}

func (s *suite) deployPods(ctx context.Context) error {
	if err := s.makeNamespace(ctx); err != nil {
		return err
	}
	if err := s.Apply(ctx, manifests); err != nil {
		return err
	}
	for _, w := range []string{"daemonset/web", "daemonset/host", "deployment/single"} {
		if _, err := s.Kubectl(ctx, "-n", namespace, "rollout", "status", w, "--timeout=600s"); err != nil {
			return err
		}
	}
	var err error
	if s.webPods, err = s.runningPods(ctx, "app=web"); err != nil {
		return err
	}
	if s.hostNetworkPods, err = s.runningPods(ctx, "app=host"); err != nil {
		return err
	}
	single, err := s.runningPods(ctx, "app=single")
	if err != nil {
		return err
	}
	if len(single) != 1 || len(s.webPods) == 0 || len(s.hostNetworkPods) != len(s.webPods) {
		return fmt.Errorf("%d pods alone, %d web, %d host", len(single), len(s.webPods), len(s.hostNetworkPods))
	}
	s.singlePod = single[0]
	return s.readNodesAndServices(ctx)
}

// makeNamespace creates the test namespace and waits for its default service account. Until that account exists, the
// API server rejects new pods, and nothing retries the creation of a pod that has no controller.
func (s *suite) makeNamespace(ctx context.Context) error {
	if err := s.Apply(ctx, namespaceManifest); err != nil {
		return err
	}
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		_, err := s.Kubectl(ctx, "-n", namespace, "get", "serviceaccount", "default")
		if err == nil || time.Since(start) > 2*time.Minute {
			return err
		}
	}
}

// kubeObject is the part of a Pod, Node or Service that the checks read.
type kubeObject struct {
	Metadata struct{ Name string }
	Spec     struct {
		NodeName   string
		ClusterIPs []string
	}
	Status struct {
		PodIPs     []struct{ IP netip.Addr }
		Addresses  []struct{ Type, Address string }
		Conditions []struct{ Type, Status string }
	}
}

func (s *suite) listObjects(ctx context.Context, args ...string) ([]kubeObject, error) {
	out, err := s.Kubectl(ctx, append(append([]string{"get"}, args...), "-o", "json")...)
	if err != nil {
		return nil, err
	}
	var l struct{ Items []kubeObject }
	if err := json.Unmarshal([]byte(out), &l); err != nil {
		return nil, fmt.Errorf("kubectl get %s: %w", strings.Join(args, " "), err)
	}
	return l.Items, nil
}

func (s *suite) runningPods(ctx context.Context, selector string) ([]podInfo, error) {
	items, err := s.listObjects(ctx, "pods", "-n", namespace, "-l", selector, "--field-selector=status.phase=Running")
	var pods []podInfo
	for _, i := range items {
		p := podInfo{name: i.Metadata.Name, node: i.Spec.NodeName}
		for _, a := range i.Status.PodIPs {
			p.addresses = append(p.addresses, a.IP)
		}
		pods = append(pods, p)
	}
	return pods, err
}

func (s *suite) readNodesAndServices(ctx context.Context) error {
	nodes, err := s.listObjects(ctx, "nodes")
	if err != nil {
		return err
	}
	s.nodeIPs = map[string][]netip.Addr{}
	for _, n := range nodes {
		for _, a := range n.Status.Addresses {
			if addr, err := netip.ParseAddr(a.Address); err == nil && a.Type == "InternalIP" {
				s.nodeIPs[n.Metadata.Name] = append(s.nodeIPs[n.Metadata.Name], addr)
			}
		}
	}
	services, err := s.listObjects(ctx, "services", "-n", namespace)
	if err != nil {
		return err
	}
	s.clusterIPs = map[string][]netip.Addr{}
	for _, v := range services {
		for _, ip := range v.Spec.ClusterIPs {
			// A headless Service has no ClusterIP.
			if a, err := netip.ParseAddr(ip); err == nil {
				s.clusterIPs[v.Metadata.Name] = append(s.clusterIPs[v.Metadata.Name], a)
			}
		}
	}
	return nil
}

// runInPod runs a shell script in a pod.
func (s *suite) runInPod(ctx context.Context, p podInfo, script string) (string, error) {
	return s.Kubectl(ctx, "-n", namespace, "exec", p.name, "--", "sh", "-c", script)
}

// httpURL returns the URL of a path on the given IP and port.
func httpURL(a netip.Addr, port, path string) string {
	host := a.String()
	if a.Is6() {
		host = "[" + host + "]"
	}
	return "http://" + host + ":" + port + path
}

const curlPrefix = "curl -sS -m 30 "
