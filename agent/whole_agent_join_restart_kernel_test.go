//go:build kernel

package agent

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"

	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// A node publishes its keys and its advertisement in separate updates, and its agent can restart between the two.
func TestNewNodeStillWaitsForAnnotationAfterRestart(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.serveAPIBehindService("198.51.100.10", func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body) // the agent may have stopped
			if r.Method == http.MethodPatch && bytes.Contains(body, []byte(overlay.NodeTrafficAnnotation+`":"pods`)) {
				http.Error(w, "try again later", http.StatusServiceUnavailable)
				return
			}
			r.Body = io.NopCloser(bytes.NewReader(body))
			l.answerAPIRequest(w, r)
		})
		o := l.options(withPodRange)
		awaited := "this node is joining the mesh: waiting for its annotation " + overlay.NodeTrafficAnnotation
		hasDecided := func(r agentapi.Report) bool { return r.Ready || slices.Contains(r.Reasons, awaited) }
		for _, agent := range []string{"first", "restarted"} {
			stop := l.startAgent(o)
			if l.awaitReport(o, "the agent has started", hasDecided).Ready {
				l.Fatalf("the %s agent starts pods, want it to wait for its annotation", agent)
			}
			l.awaitCache(o, "the local Node", func(c overlay.Cache) bool { return len(c.Nodes) == 1 })
			stop()
		}
	})
}

func TestFormerControlPlaneEndpointRefusesNoPodCIDRAfterRestart(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		const former, current = "10.244.2.50", "198.51.100.50"
		var endpoint atomic.Value
		endpoint.Store(former)
		l.serveKubeadmConfig(func() string {
			return "{controlPlaneEndpoint: " + endpoint.Load().(string) + ", networking: {podSubnet: 10.244.0.0/16}}"
		})
		hasBalancer := func(ip string) func(overlay.Cache) bool {
			return func(c overlay.Cache) bool { return slices.Contains(c.LoadBalancers, kithtest.Addrs(ip)[0]) }
		}
		o := l.options("")
		stop := l.startAgent(o)
		l.awaitCache(o, "the former load balancer", hasBalancer(former))
		stop()

		endpoint.Store(current)
		l.startAgent(o)
		l.awaitCache(o, "the current load balancer", hasBalancer(current))
		l.api.writeNode(l.T, watch.Added, newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24"))
		l.awaitCache(o, "the pod CIDR of the new Node", func(c overlay.Cache) bool { return len(c.Nodes) == 2 && len(c.Nodes[1].PodCIDRs) == 1 })
	})
}
