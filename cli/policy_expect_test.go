package cli

import (
	"strings"
	"testing"
)

const webAndDatabase = `{apiVersion: v1, kind: Pod, metadata: {namespace: shop, name: web, labels: {app: web}}, status: {podIP: 10.244.0.7}}
---
apiVersion: v1
kind: Pod
metadata: {namespace: shop, name: db, labels: {app: db}}
spec: {containers: [{name: c, ports: [{name: admin, containerPort: 9000}]}]}
---
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: peers}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 54, targetPort: 5432}]}
---
{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: sql}, spec: {clusterIP: 10.96.0.9, selector: {app: db}}}`

// writeDatabasePolicy writes manifests in which shop/db admits shop/web on the given ports.
func writeDatabasePolicy(t *testing.T, ports string) string {
	t.Helper()
	const spec = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {}}], ports: [PORTS]}]}"
	return writeShopPolicies(t, "---\n"+webAndDatabase, strings.Replace(spec, "PORTS", ports, 1))
}

const onlyDatabasePort = "* * * allow\n* shop/db * deny\nshop/db shop/db * allow\nshop/web shop/db 5432 allow\n"

func TestExpectationWildcardCoversAllPorts(t *testing.T) {
	for _, tt := range []struct {
		ports, lines, flags string
		code                int
		want                string
	}{
		{"{port: 5432}", "", "", exitReady, " 0 differ"},
		{"", "", "", exitDifferent, " 1 differ"},
		{"", "", " --ports 5432", exitReady, " 0 differ"},
		{"", "", " --to shop/db", exitDifferent, "1/TCP: is allow, expected deny"},
		{"{port: 5432, endPort: 65535}", "", "", exitDifferent, "5433/TCP: is allow"},
		{"{port: 5432}, {port: 65535}", "", "", exitDifferent, "65535/TCP: is allow"},
		{"{port: 5432}, {port: admin}", "", "", exitDifferent, "9000/TCP: is allow"},
		{"{port: 5432}, {protocol: SCTP}", "", "", exitDifferent, "1/SCTP: is allow"},
		{"{port: 5432}, {protocol: UDP}", "shop/web shop/db */UDP allow", "", exitReady, " 0 differ"},
		{"{port: 1, endPort: 65534}", "shop/web shop/db */TCP allow", "", exitDifferent, "65535/TCP: is deny"},
		{"{port: 5432}", "shop/web shop/db *5432/TCP allow", "", exitDifferent, "15432/TCP: is deny"},
	} {
		expected := writeShopPolicies(t, onlyDatabasePort+tt.lines)
		checkOutput(t, "policy matrix "+writeDatabasePolicy(t, tt.ports)+" --expect "+expected+tt.flags, tt.code, tt.want)
	}
}

func TestExpectationEvaluatesEndsThatAreNotPods(t *testing.T) {
	for _, tt := range []struct {
		lines, flags string
		code         int
		want         string
	}{
		{"203.0.113.7 shop/db 5432 deny", "", exitReady, " 0 differ"},
		{"203.0.113.7 shop/db 5432 allow\n203.0.113.7 shop/db 5432 deny", "", exitReady, " 0 differ"},
		{"203.0.113.7 shop/db 5432 allow", "", exitDifferent, "is deny, expected allow"},
		{"203.0.113.7 shop/db 5432 allow", " --from shop/web", exitReady, "not compared, because they match no selected cell: 2"},
		{"203.0.113.7 * * deny", "", exitDifferent, "203.0.113.7 → shop/web 5432/TCP: is allow"},
		{"203.0.113.7 shop/web * deny\n* shop/web * allow", "", exitDifferent, "is allow, expected deny"},
		{"10.244.0.7 shop/db 5432 allow", "", exitReady, " 0 differ"},
		{"10.244.0.7 shop/db 80 deny", "", exitReady, " 0 differ"},
		{"shop/web api-server 443 allow\nshop/web example.com 443 allow", "", exitReady, " 0 differ"},
		{"example.com shop/db 5432 deny", "", exitDifferent, "no such cell"},
		{"shop/web 10.96.0.9 5432 allow", "", exitUsage, ":5: 10.96.0.9: belongs to Service shop/sql"},
	} {
		expected := writeShopPolicies(t, onlyDatabasePort+tt.lines)
		checkOutput(t, "policy matrix "+writeDatabasePolicy(t, "{port: 5432}")+" --expect "+expected+tt.flags, tt.code, tt.want)
	}
}

func TestCheckDoesNotTranslateHeadlessServicePort(t *testing.T) {
	check := "policy check " + writeDatabasePolicy(t, "{port: 5432}") + " --from shop/web --to shop/svc/peers --port "
	checkOutput(t, check+"54", exitReady, "deny: ", " 54/TCP", "is headless")
	checkOutput(t, check+"5432", exitReady, "allow: ", " 5432/TCP")
}

func TestMatrixSaysThatAllPodsUseHostNetwork(t *testing.T) {
	const daemonSet = "apiVersion: apps/v1\nkind: DaemonSet\nmetadata: {name: d}\nspec: {template: {spec: {hostNetwork: true, containers: [{name: c}]}}}"
	checkOutput(t, "policy matrix "+writeShopPolicies(t, daemonSet), exitUsage, "all pods use the host network", "!no pods")
	checkOutput(t, "policy matrix "+writeShopPolicies(t, daemonSet, defaultDenySpec), exitReady, "all pods use the host network", "!no pods")
}
