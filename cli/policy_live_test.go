package cli

import (
	"strings"
	"testing"
)

// TestPolicyCommandsReadClusterWithoutFiles checks that, without -f, the commands use the cluster's objects, and that
// -n and -A select pods as in kubectl.
func TestPolicyCommandsReadClusterWithoutFiles(t *testing.T) {
	kubeconfig := startShopCluster(t)
	for _, tt := range []struct {
		args, want string
		code       int
	}{
		{"matrix -A --ports 80 -o list", "den/thief den/thief 80/TCP allow\nden/thief shop/api 80/TCP deny\nshop/api den/thief 80/TCP allow\nshop/api shop/api 80/TCP allow\n", 0},
		{"matrix -n shop --ports 80 -o list", "shop/api shop/api 80/TCP allow\n", 0},
		{"matrix --from den --to shop --ports 80 -o list", "den/thief shop/api 80/TCP deny\n", 0},
		{"matrix --ports 80", "namespace default has no pod: choose another with -n, or all with -A", 2},
		{"check -n shop --from den/thief --to api --port 80", "shop/api is isolated for ingress by shop/closed", 0},
		{"check --from den/thief --to 10.96.0.7 --port 80", "use shop/svc/api", 2},
		{"matrix --from den --to 203.0.113.7,198.51.100.7 --ports 80", "198.51.100.7: belongs to Service shop/api", 2},
		{"check --from den/thief --to 203.0.113.7 --port 80", "allow: ", 0},
		{"check --from den/thief --to node/n-1 --port 30080", "for a NodePort, hostPort or load balancer", 0},
		{"matrix --from den --to 192.0.2.1 --ports 30080", "for a NodePort, hostPort or load balancer", 0},
		{"check --from den/thief --to shop/api --port 80", "shop/api is isolated for ingress by shop/closed", 0},
	} {
		args := append([]string{"policy", "--kubeconfig", kubeconfig}, strings.Fields(tt.args)...)
		code, stdout, stderr := runKith(t, args...)
		if code != tt.code || !strings.Contains(stdout+stderr, tt.want) {
			t.Errorf("%s: code %d, lacks %q\n%s%s", tt.args, code, tt.want, stdout, stderr)
		}
	}
}
