#!/bin/sh
# Deploys a small shop on the development cluster $1, and saves screenshots of `kith ui` in docs/pictures.
# `make pictures` runs this script in the repository's root. The script leaves the cluster changed.
set -eu

cluster=$1
work=$(mktemp -d)
servers=
trap '[ -z "$servers" ] || kill $servers; rm -r "$work"' EXIT
go -C e2e build -o "$work/lab" ./cmd/lab
go build -o "$work/kith" ./cmd/kith
lab() { "$work/lab" -name "$cluster" "$@"; }
kubectl() { lab kubectl "$@"; }
KUBECONFIG=$(lab kubeconfig)
export KUBECONFIG

# workload NAMESPACE NAME REPLICAS PORT [HOST:PORT...] prints a workload that listens on PORT and calls each HOST:PORT.
workload() {
	namespace=$1 name=$2 replicas=$3 port=$4
	shift 4
	cat <<END
---
apiVersion: v1
kind: Service
metadata: {name: $name, namespace: $namespace}
spec: {selector: {app: $name}, ports: [{port: $port}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: $name, namespace: $namespace}
spec:
  replicas: $replicas
  selector: {matchLabels: {app: $name}}
  template:
    metadata: {labels: {app: $name}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: main
        image: registry.k8s.io/e2e-test-images/busybox:1.37.0-1
        command: [sh, -c, 'httpd -p $port -h /etc; while sleep 15; do for to in $*; do timeout 3 wget -qO- \$to/hostname; done; done']
END
}

# allow NAMESPACE SERVER PORT CLIENTS MODE prints a policy that admits only the listed apps of the namespace shop.
allow() {
	cat <<END
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: $2, namespace: $1, annotations: {kith.network/mode: $5}}
spec:
  podSelector: {matchLabels: {app: $2}}
  ingress:
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}
      podSelector: {matchExpressions: [{key: app, operator: In, values: [$4]}]}
    ports: [{port: $3}]
END
}

# `kith config set` would verify the change with pods, whose connections would appear on the map.
kubectl -n kith-system patch configmap kith -p '{"data": {"kith.yaml": "flows: {history: true}"}}'
kubectl -n kith-system delete pods -l app.kubernetes.io/name=kith
kubectl -n kith-system rollout status daemonset/kith --timeout 10m

# The lab's external host stands for a payment provider.
outside=$(lab outside ip -4 -brief address show eth0 | sed 's|/.*||; s|.* ||')
kubectl -n kube-system get configmap coredns -o 'jsonpath={.data.Corefile}' | sed '/^example.com/,$d' >"$work/Corefile"
printf 'example.com {\n  hosts {\n    %s payments.example.com\n  }\n}\n' "$outside" >>"$work/Corefile"
kubectl -n kube-system create configmap coredns --from-file "$work/Corefile" --dry-run=client -o yaml | kubectl replace -f -
kubectl -n kube-system rollout restart deployment/coredns

{
	printf -- '---\n{apiVersion: v1, kind: Namespace, metadata: {name: %s}}\n' ingress shop data reports
	printf -- '---\n{apiVersion: v1, kind: ServiceAccount, metadata: {name: viewer, namespace: shop}}\n---\n'
	kubectl -n shop create rolebinding viewer --clusterrole view --serviceaccount shop:viewer --dry-run=client -o yaml
	allow data postgres 5432 'catalog, orders' enforce
	allow shop orders 8080 web enforce
	allow shop catalog 3550 web audit
	workload data postgres 1 5432
	workload data redis 1 6379
	workload shop catalog 1 3550 postgres.data:5432
	workload shop cart 1 7070 redis.data:6379
	workload shop search 1 8080 postgres.data:5432
	workload shop orders 1 8080 postgres.data:5432 payments.example.com:8080
	workload shop web 2 8080 catalog:3550 cart:7070 search:8080 orders:8080
	workload ingress envoy 1 8443 web.shop:8080
	workload reports export 1 8080 orders.shop:8080 catalog.shop:3550
} | kubectl apply -f -
kubectl wait --for condition=Available deployment --all --all-namespaces --timeout 10m
kubectl -n shop wait --for create traffichistory/kith --timeout 10m
kubectl -n shop wait --for 'jsonpath={.completeUntil}' traffichistory/kith --timeout 10m

# The agents' restart counts as packet loss for a while.
while "$work/kith" status --matrix | grep -q '[1-9][0-9]*%'; do sleep 10; done

kubectl config view --flatten >"$work/viewer"
kubectl --kubeconfig "$work/viewer" config set-credentials viewer --token "$(kubectl -n shop create token viewer)"
kubectl --kubeconfig "$work/viewer" config set-context --current --user viewer --namespace shop

mkfifo "$work/admin-url" "$work/viewer-url"
"$work/kith" ui >"$work/admin-url" &
servers=$!
KUBECONFIG=$work/viewer "$work/kith" ui -n shop >"$work/viewer-url" &
servers="$servers $!"
read -r admin_url <"$work/admin-url"
read -r viewer_url <"$work/viewer-url"
go test -tags browser -count=1 -run TestPageWorksInBrowser/pictures ./cli/ui -admin-url "$admin_url" -viewer-url "$viewer_url"
