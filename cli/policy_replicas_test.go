package cli

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy/flow"
)

// labRecord returns the path of a file with seven connections to port 5432. Each pod is given as "NAME LABELS".
func labRecord(t *testing.T, from, to string) string {
	t.Helper()
	endpoint := func(pod string) flow.Endpoint {
		name, text, _ := strings.Cut(pod, " ")
		set, err := labels.ConvertSelectorToLabelsMap(text)
		if err != nil {
			t.Fatal(err)
		}
		ip := netip.AddrFrom4([4]byte{10, 244, 9, byte(crc32.ChecksumIEEE([]byte(name)))})
		return flow.Endpoint{Address: ip, Port: 5432, Owner: &flow.Owner{Namespace: "lab", Pod: name, Labels: set, Workload: flow.InferWorkload(name, set)}}
	}
	r := flow.Record{Time: time.Unix(1e9, 0), Direction: flow.Ingress, Verdict: flow.Allowed, Protocol: "TCP", Count: 7, Source: endpoint(from), Destination: endpoint(to)}
	if from == to {
		r.Service = netip.MustParseAddrPort("10.96.0.7:5432")
	}
	text, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	return writeShopPolicies(t, string(text)+"\n")
}

func labDatabase(typeMeta, spec string) string {
	return labObject(typeMeta, "db", spec+"template: {metadata: {labels: {run: db}}, spec: {containers: [{name: c}]}}")
}

func labMember(index int) string {
	return fmt.Sprintf("db-%d run=db,statefulset.kubernetes.io/pod-name=db-%[1]d", index)
}

func TestRecordedReplicasMatchTheirWorkloadsManifest(t *testing.T) {
	const ofDeployment = "db-5d9f-%s run=db,pod-template-hash=5d9f"
	autoscaler := labObject("autoscaling/v2 HorizontalPodAutoscaler", "db", "scaleTargetRef: {kind: Deployment, name: db}, maxReplicas: 3")
	cronJob := labObject("batch/v1 CronJob", "db", "jobTemplate: {spec: {parallelism: 2, template: {metadata: {labels: {run: db}}, spec: {containers: [{name: c}]}}}}")
	const used, unknown = "5432/TCP (used 7 times", "5432/TCP (usage unknown)"
	for _, tt := range []struct{ name, manifest, pod, workload, usage string }{
		{"Deployment", labDatabase("apps/v1 Deployment", "replicas: 2, "), ofDeployment, "Deployment/db", used},
		{"autoscaled", labDatabase("apps/v1 Deployment", "") + autoscaler, ofDeployment, "Deployment/db", used},
		{"scaled by hand", labDatabase("apps/v1 Deployment", "replicas: 1, "), ofDeployment, "Deployment/db", unknown},
		{"StatefulSet", labDatabase("apps/v1 StatefulSet", "replicas: 5, "), "db-%s run=db,statefulset.kubernetes.io/pod-name=db-%[1]s", "StatefulSet/db", used},
		{"DaemonSet", labDatabase("apps/v1 DaemonSet", ""), "db-%s run=db,controller-revision-hash=5c", "DaemonSet/db", used},
		{"Job", labDatabase("batch/v1 Job", "parallelism: 2, "), "db-%s run=db,batch.kubernetes.io/job-name=db", "Job/db", used},
		{"CronJob", cronJob, "db-29000000-%s run=db,batch.kubernetes.io/job-name=db-29000000", "CronJob/db", used},
	} {
		t.Run(tt.name, func(t *testing.T) {
			input := " -f " + writeShopPolicies(t, tt.manifest+labDeployment("front", "front", "1", "80")) +
				" --flows " + labRecord(t, fmt.Sprintf(tt.pod, "3"), fmt.Sprintf(tt.pod, "4"))
			cut := labPolicy("db", "podSelector: {matchLabels: {run: db}}, ingress: [«{from: [{podSelector: {}}], ports: [{port: 5432}]}→»]")
			checkOutput(t, diffOfEdit(t, "a.yaml", cut)+input, exitDifferent, tt.usage, "!no recorded use")
			for _, target := range []string{"lab", "lab/db", "lab/" + tt.workload} {
				checkOutput(t, "policy suggest --ingress "+target+input, exitReady, "# "+tt.workload+"\n", "port: 5432", "!Pod/", "!no stable label")
			}
		})
	}
}

func TestDiffCountsAConnectionOnlyWhereItsPodsAreCertain(t *testing.T) {
	apps := " -f " + writeShopPolicies(t, labDatabase("apps/v1 StatefulSet", "replicas: 3, ")+labDeployment("front", "front", "1", "80"))
	cut := func(subject, peer string) string {
		return diffOfEdit(t, "a.yaml", labPolicy("db", "podSelector: {matchLabels: {"+subject+"}}, ingress: [«{from: ["+peer+"], ports: [{port: 5432}]}→»]")) + apps
	}
	const members, front = "{podSelector: {matchLabels: {run: db}}}", "{podSelector: {matchLabels: {run: front}}}"
	const first, second = "statefulset.kubernetes.io/pod-name: db-0", "statefulset.kubernetes.io/pod-name: db-1"
	for _, tt := range []struct{ name, diff, from, to, want string }{
		{"to the selected member", cut(first, members), labMember(1), labMember(0), "used 7 times"},
		{"to the selected second member", cut(second, members), labMember(0), labMember(1), "used 7 times"},
		{"to another member", cut(first, members), labMember(0), labMember(1), "no recorded use"},
		{"from a member without a placeholder", cut(first, members), labMember(2), labMember(0), "usage unknown"},
		{"another client's rule", cut("run: db", front), labMember(1), labMember(0), "no recorded use"},
		{"to its own Service, which may choose another member", cut("run: db", members), labMember(0), labMember(0), "used 7 times"},
		{"a pod with the placeholder's name", cut("run: db", front), "db run=front", labMember(0), "usage unknown"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			checkOutput(t, tt.diff+" --flows "+labRecord(t, tt.from, tt.to), exitDifferent, "5432/TCP ("+tt.want)
		})
	}
}

// The workload has one placeholder, so only a change by selector describes the connections between its replicas.
func TestDiffCallsTheUsageOfAChangeBySelectorUnknown(t *testing.T) {
	cut := labPolicy("db", "podSelector: {matchLabels: {run: db}}, ingress: [«{from: [{podSelector: {}}], ports: [{port: 5432}]}→»]")
	diff := diffOfEdit(t, "a.yaml", cut) + " -f " + writeShopPolicies(t, labDatabase("apps/v1 StatefulSet", "replicas: 1, "))
	flows := " --flows " + labRecord(t, labMember(1), labMember(0))
	checkOutput(t, diff+flows, exitDifferent, "in namespace lab: 5432/TCP (usage unknown)")
	checkOutput(t, diff+flows+" -o markdown", exitDifferent, "| used |", "| usage unknown |")
	checkOutput(t, diff+flows+" -o json", exitDifferent, `"incomplete": true`, `!"count"`)
	checkOutput(t, diff, exitDifferent, "!usage unknown")
}

func TestSuggestKeepsARecordedPodApartFromThePlaceholderOfItsName(t *testing.T) {
	input := " -f " + writeShopPolicies(t, labDatabase("apps/v1 StatefulSet", "")) + " --flows " + labRecord(t, "db run=shell", labMember(0))
	checkOutput(t, "policy suggest --ingress lab/StatefulSet/db"+input, exitReady, "# StatefulSet/db\n", "run: shell")
}

func TestLintRefusesAFilesIPBlockThatTheAPIServerRejects(t *testing.T) {
	for block, want := range map[string]string{
		"cidr: 192.0.2.1/24":                         "cidr: 192.0.2.1/24 has host bits set, which Kubernetes 1.36 and later reject: use 192.0.2.0/24, or 192.0.2.1/32",
		"cidr: 192.0.2.0/24, except: [192.0.2.1/25]": "except[0]: 192.0.2.1/25 has host bits set",
		"cidr: '2001:db8::1/64'":                     "cidr: 2001:db8::1/64 has host bits set",
		"cidr: 192.0.02.0/24":                        `cidr: "192.0.02.0/24" is not an address range`,
		"cidr: '::ffff:192.0.2.0/120'":               `cidr: "::ffff:192.0.2.0/120" is not an address range`,
	} {
		text := labDeployment("db", "db", "1", "80") + labPolicy("db", "ingress: [{from: [{ipBlock: {"+block+"}}]}]")
		file := writeShopPolicies(t, text)
		for _, path := range []string{file, filepath.Dir(file)} {
			checkOutput(t, "policy lint -f "+path, exitUsage, "NetworkPolicy lab/db: spec.ingress[0].from[0].ipBlock."+want, "!No findings")
		}
	}
}
