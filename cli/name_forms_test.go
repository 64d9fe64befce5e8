package cli

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/why"
)

// The tests in this file list the forms of names that the CLI accepts, with their meaning in each command. The
// namespaces svc and deploy have the names of kinds.

// namedPods returns the pods of the tests of names, with the IPs 10.244.1.1 and up.
func namedPods() (pods []flow.Endpoint) {
	for i, owner := range []flow.Owner{
		{Namespace: "shop", Pod: "web-5d9-x1", Labels: map[string]string{"app": "web", "pod-template-hash": "5d9", "example.com/tier": "front"}},
		{Namespace: "shop", Pod: "db-0", Labels: map[string]string{"app": "db", "statefulset.kubernetes.io/pod-name": "db-0"}},
		{Namespace: "shop", Pod: "job.v1", Labels: map[string]string{"app": "job"}},
		{Namespace: "svc", Pod: "db", Labels: map[string]string{"app": "db"}},
		{Namespace: "deploy", Pod: "web", Labels: map[string]string{"app": "web"}},
	} {
		owner.Workload = flow.InferWorkload(owner.Pod, owner.Labels)
		pods = append(pods, flow.Endpoint{Address: netip.AddrFrom4([4]byte{10, 244, 1, byte(i + 1)}), Owner: &owner})
	}
	return pods
}

// recordsFrom returns a record of two allowed connections from each pod to an external IP.
func recordsFrom(pods []flow.Endpoint) (all []flow.Record) {
	for _, p := range pods {
		all = append(all, flow.Record{
			Time: time.Now(), Node: "n1", Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP", Count: 2,
			Source: p, Destination: flow.Endpoint{Address: netip.MustParseAddr("203.0.113.7"), Port: 443},
		})
	}
	return all
}

// writeNamedPods writes the pods' manifests, followed by moreManifests, and their flow records to two files.
func writeNamedPods(t *testing.T, pods []flow.Endpoint, moreManifests string) (manifests, records string) {
	t.Helper()
	var podText, recordText []byte
	for _, r := range recordsFrom(pods) {
		labels, _ := json.Marshal(r.Source.Labels)
		podText = fmt.Appendf(podText, "{apiVersion: v1, kind: Pod, metadata: {namespace: %s, name: %s, labels: %s}, status: {podIP: %s}}\n---\n",
			r.Source.Namespace, r.Source.Pod, labels, r.Source.Address)
		line, _ := json.Marshal(r)
		recordText = fmt.Appendf(recordText, "%s\n", line)
	}
	manifests, records = filepath.Join(t.TempDir(), "pods.yaml"), filepath.Join(t.TempDir(), "flows.json")
	for path, text := range map[string][]byte{manifests: append(podText, moreManifests...), records: recordText} {
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return manifests, records
}

// submatches returns the first group of each match of pattern in text, sorted and separated by spaces.
func submatches(pattern, text string) string {
	var all []string
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func TestNameFormsInFlows(t *testing.T) {
	socket := startFakeAgent(t, flowStreamHandler(recordsFrom(namedPods())...))
	for _, tt := range []struct{ flag, name, want string }{
		{"--from", "shop", "shop/db-0 shop/job.v1 shop/web-5d9-x1"},
		{"--from", "svc", "svc/db"},
		{"--from", "s*c", "svc/db"},
		{"--from", "shop/db-0", "shop/db-0"},
		{"--from", "shop/job.v1", "shop/job.v1"},
		{"--from", "*.v1", "shop/job.v1"},
		{"--from", "*/db*", "shop/db-0 svc/db"},
		{"--from", "svc/db", "svc/db"},
		{"--from", "deploy/web", "deploy/web"},
		{"--from", "deploy/*", "deploy/web"},
		{"--from", "app=db", "shop/db-0 svc/db"},
		{"--from", "svc/app=db", "svc/db"},
		{"--from", "shop/app in (db, job)", "shop/db-0 shop/job.v1"},
		{"--from", "example.com/tier=front", "shop/web-5d9-x1"},
		{"--from", "shop/example.com/tier=front", "shop/web-5d9-x1"},
		{"--from", "app=web,!pod-template-hash", "deploy/web"},
		{"--from", "10.244.1.2", "shop/db-0"},
		{"--from", "::ffff:10.244.1.2", "shop/db-0"},
		{"--from", "10.244.1.4/31", "deploy/web svc/db"},
		{"--pod", "db", "svc/db"},
		{"--pod", "job.v1", "shop/job.v1"},
		{"--pod", "web*", "deploy/web shop/web-5d9-x1"},
		{"--pod", "svc/db", "svc/db"},
		{"--pod", "deploy/web", "deploy/web"},
		{"--workload", "web", "shop/web-5d9-x1"},
		{"--workload", "Deployment/web", "shop/web-5d9-x1"},
		{"--workload", "*/db", "shop/db-0"},
		{"--workload", "Stateful*/*", "shop/db-0"},
		{"-n", "deploy", "deploy/web"},
		{"-n", "s*c", "svc/db"},
	} {
		code, stdout, stderr := runKith(t, "flows", "--local", "--socket", socket, tt.flag, tt.name)
		if got := submatches(`(\S+) →`, stdout); code != 0 || got != tt.want {
			t.Errorf("%s %s: got %q and code %d, want %q\n%s", tt.flag, tt.name, got, code, tt.want, stderr)
		}
	}
}

func TestNameFormsInPolicyCheck(t *testing.T) {
	manifests, _ := writeNamedPods(t, namedPods(), "")
	for name, want := range map[string]string{
		"db-0": "shop/db-0", "job.v1": "shop/job.v1", "shop/db-0": "shop/db-0", "svc/db": "svc/db", "deploy/web": "deploy/web",
		"10.244.1.2": "shop/db-0", "::ffff:10.244.1.2": "shop/db-0", "198.51.100.1": "198.51.100.1",
	} {
		code, stdout, stderr := runKith(t, "policy", "check", "-f", manifests, "-n", "shop", "--from", name, "--to", "web-5d9-x1", "--port", "80")
		if got := submatches(`: (\S+) .*→`, stdout); code != 0 || got != want {
			t.Errorf("%s: got %q and code %d, want %q\n%s", name, got, code, want, stderr)
		}
	}
}

func TestNameFormsInPolicySuggest(t *testing.T) {
	manifests, records := writeNamedPods(t, namedPods(), "")
	for args, want := range map[string]string{
		"shop": "db job web", "-n shop": "db job web", "svc": "db", "shop/web": "web", "shop/*b": "db web", "shop/job.v1": "job",
		"shop/Deployment/web": "web", "shop/Stateful*/*": "db", "shop/Pod/job.v1": "job", "shop/*/web": "web",
		"svc/db": "db", "deploy/web": "web", "-n shop deploy/web": "web",
	} {
		code, stdout, stderr := runKith(t, append([]string{"policy", "suggest", "-f", manifests, "--flows", records}, strings.Fields(args)...)...)
		namespace, _, _ := strings.Cut(args[strings.LastIndexByte(args, ' ')+1:], "/")
		if got := submatches(`app: (\S+)`, stdout); code != 0 || got != want || !strings.Contains(stdout, "namespace: "+namespace+"\n") {
			t.Errorf("%s: got %q and code %d, want %q in namespace %s\n%s%s", args, got, code, want, namespace, stdout, stderr)
		}
	}
}

func TestNameFormsInWhy(t *testing.T) {
	for name, want := range map[string]string{
		"web": " here web", "example.com": " here example.com", "db.shop": " here db.shop", "shop/web": "Pod shop web",
		"svc/db": "Service here db", "Services/db": "Service here db", "deploy/web": "Deployment here web", "po/web": "Pod here web",
		"svc/pod/db": "Pod svc db", "deploy/deploy/web": "Deployment deploy web", "shop/cj/backup": "CronJob shop backup",
		"sts/db": "StatefulSet here db", "ds/log": "DaemonSet here log", "rs/web-5d9": "ReplicaSet here web-5d9", "job/once": "Job here once",
		"node/n1.example.com": "Node here n1.example.com", "db.shop.svc": "Service shop db", "db.shop.svc.cluster.local": "Service shop db",
		"10.0.0.1": "10.0.0.1", "[fd00::1]": "fd00::1", "::ffff:10.0.0.1": "10.0.0.1", "ns/web": "Pod ns web",
	} {
		target, err := why.ParseTarget(name, "here")
		got := target.Kind + " " + target.Namespace + " " + target.Name
		if target.Address.IsValid() {
			got = target.Address.String()
		}
		if err != nil || got != want {
			t.Errorf("%s: got %q and error %v, want %q", name, got, err, want)
		}
	}
}
