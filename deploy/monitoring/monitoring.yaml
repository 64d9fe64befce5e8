# PodMonitor and alerts for the Prometheus Operator, and a Grafana dashboard. See docs/metrics.md.
# Generated from the chart helm/kith by `make generate`. Do not edit.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  # The alerts select agents by this job name.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      app.kubernetes.io/name: kith
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: node
          action: replace
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: kith
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
spec:
  # Prometheus alerting rules. docs/metrics.md has a runbook for each alert.
  groups:
    - name: kith
      rules:
        - alert: KithError
          expr: kith_diagnostics{severity="error"} > 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: Kith reports lost protection or connectivity
            description: >-
              {{ $labels.node }} has reported the error {{ $labels.code }} for 2 minutes. kith status shows its effect and remedy.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kitherror
        - alert: KithNodeNotReady
          expr: kith_ready == 0 or up{job="kith"} == 0
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: Kith agent is not ready
            description: >-
              The agent on {{ $labels.node }} has been not ready or unreachable for 5 minutes. New pods cannot start on the
              node.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithnodenotready
        - alert: KithAgentMissing
          expr: max by (state) (kith_members{state!="alive"}) > 0
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: Nodes have no responding Kith agent
            description: >-
              {{ $value }} nodes have had the gossip state {{ $labels.state }} for 5 minutes. Policy changes may not reach them.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithagentmissing
        - alert: KithAllAgentsMissing
          expr: count(last_over_time(up{job="kith"}[1d])) unless count(up{job="kith"})
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: All Kith agents have disappeared
            description: >-
              Prometheus has found no agent to scrape for 5 minutes. Policy changes may not be enforced, and no other alert of
              Kith can fire.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithallagentsmissing
        - alert: KithTunnelMissing
          expr: sum without (state) (kith_members{state="alive"}) - 1 - sum without (preshared_key) (kith_peers) > 0
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: Live nodes have no WireGuard tunnel
            description: >-
              {{ $labels.node }} has had no tunnel to {{ $value }} live nodes for 5 minutes.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithtunnelmissing
        - alert: KithPeerSilent
          expr: kith_peers_silent > 0
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: Nodes are unreachable through the WireGuard mesh
            description: >-
              {{ $labels.node }} has received no response from {{ $value }} peers for 2 minutes.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithpeersilent
        - alert: KithPresharedKeyNotAgreed
          expr: sum without (preshared_key) (kith_peers{preshared_key=~"pending|declined"}) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Preshared key negotiation is incomplete
            description: >-
              {{ $labels.node }} has had no preshared key with {{ $value }} peers for 10 minutes. Their traffic is encrypted,
              but without post-quantum protection.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithpresharedkeynotagreed
        - alert: KithKeysUnsettled
          expr: kith_keys_settled_generation < kith_keys_generation
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: WireGuard key rotation is stalled
            description: >-
              {{ $labels.node }} has been using the previous key generation with some peers for an hour.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithkeysunsettled
        - alert: KithClaimsRefused
          expr: sum without (cause) (increase(kith_claims_rejected_total{cause!~"unknown-node|old-epoch|address-conflict"}[10m])) > 0
          labels: {severity: warning}
          annotations:
            summary: Node claims are being rejected
            description: >-
              {{ $labels.node }} rejected claims from other nodes in the last 10 minutes. A node may have lost its signing key,
              or an attacker may be impersonating it.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithclaimsrefused
        - alert: KithGuardDrops
          expr: increase(kith_guard_dropped_packets_total{cause=~"leaves-in-clear|comes-in-clear|spoofed"}[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: Spoofed or unencrypted pod packets were dropped
            description: >-
              {{ $labels.node }} dropped pod packets in the last 10 minutes (cause: {{ $labels.cause }}).
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithguarddrops
        - alert: KithApplyErrors
          expr: increase(kith_apply_errors_total[10m]) > 0
          labels: {severity: critical}
          annotations:
            summary: Kith failed to update nftables
            description: >-
              {{ $labels.node }} failed to apply policy rules in the last 10 minutes. The previous rules stay in effect until
              an update succeeds.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithapplyerrors
        - alert: KithPolicyDisagreement
          expr: increase(kith_policy_disagreements_total[10m]) > 0
          labels: {severity: critical}
          annotations:
            summary: Kernel verdicts do not match the network policies
            description: >-
              {{ $labels.node }} allowed traffic that policies deny, or denied traffic that they allow, in the last 10 minutes.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithpolicydisagreement
        - alert: KithTableChanged
          expr: increase(kith_policy_table_undone_total[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: Another process modified Kith's nftables table
            description: >-
              The table inet kith on {{ $labels.node }} was modified in the last 10 minutes. The agent has repaired it.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithtablechanged
        - alert: KithAddressesNearlyUsed
          expr: kith_pod_addresses_used / (kith_pod_addresses_used + kith_pod_addresses_free) > 0.9
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Node is running out of pod IPs
            description: >-
              {{ $value | humanizePercentage }} of the {{ $labels.family }} pod IPs on {{ $labels.node }} are allocated.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithaddressesnearlyused
        - alert: KithConntrackNearlyFull
          expr: kith_conntrack_entries / kith_conntrack_entries_limit > 0.9
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: Conntrack table is nearly full
            description: >-
              The conntrack table on {{ $labels.node }} is {{ $value | humanizePercentage }} full. New connections fail when it
              is full.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithconntracknearlyfull
        - alert: KithVersionsDiffer
          expr: count(count by (version) (kith_build_info)) > 1
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: Kith agents run different versions
            description: >-
              {{ $value }} agent versions have been running for an hour. An upgrade may be stalled.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithversionsdiffer
        # Unlike the packet counters, this counter omits outside clients, such as scanners. A denial that lasts is counted
        # again after ten minutes, so the range is longer than that. The sum follows a client that moves to another node.
        - alert: KithLastingDenials
          expr: sum(increase(kith_denial_events_total[20m])) > 0
          for: 1h
          labels: {severity: info}
          annotations:
            summary: Network policies keep denying connections
            description: >-
              Policies have denied connections of pods or nodes repeatedly in the last hour. A policy may lack a rule.
              kith flows top -A lists the connections.
            runbook_url: https://github.com/kithnet/kith/blob/main/docs/metrics.md#kithlastingdenials
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kith-dashboard
  namespace: kith-system
  labels:
    app.kubernetes.io/name: kith
    app.kubernetes.io/instance: kith
    app.kubernetes.io/version: "v0.10.0"
    app.kubernetes.io/component: cni
    app.kubernetes.io/part-of: kith
    # Grafana's dashboard sidecar selects ConfigMaps by this label.
    grafana_dashboard: "1"
data:
  kith.json: |
    {
      "title": "Kith",
      "uid": "kith",
      "tags": [
        "kith"
      ],
      "schemaVersion": 39,
      "editable": true,
      "refresh": "1m",
      "time": {
        "from": "now-6h",
        "to": "now"
      },
      "templating": {
        "list": [
          {
            "name": "datasource",
            "label": "Prometheus",
            "type": "datasource",
            "query": "prometheus"
          },
          {
            "name": "node",
            "label": "Node",
            "type": "query",
            "datasource": {
              "type": "prometheus",
              "uid": "$datasource"
            },
            "query": {
              "query": "label_values(kith_ready, node)",
              "refId": "node"
            },
            "definition": "label_values(kith_ready, node)",
            "refresh": 2,
            "sort": 1,
            "multi": true,
            "includeAll": true,
            "allValue": ".*",
            "current": {
              "text": "All",
              "value": "$__all"
            }
          }
        ]
      },
      "panels": [
        {"id": 1, "type": "row", "title": "Nodes", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 0}, "panels": []},
        {"id": 2, "type": "stat", "title": "Agents not ready", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 4, "x": 0, "y": 1}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "count(kith_ready == 0) or vector(0)", "legendFormat": "not ready"}]},
        {"id": 3, "type": "stat", "title": "Agents by version", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 4, "x": 4, "y": 1}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "count by (version) (kith_build_info)", "legendFormat": "{{version}}"}]},
        {"id": 4, "type": "timeseries", "title": "Problems reported by kith status", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 8, "y": 1}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "kith_problems{node=~\"$node\"} > 0", "legendFormat": "{{node}}"}]},
        {"id": 5, "type": "timeseries", "title": "Pods: total and selected by a policy", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 16, "y": 1}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum(kith_attachments{node=~\"$node\"})", "legendFormat": "pods"}, {"refId": "B", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum(kith_subjects{node=~\"$node\"})", "legendFormat": "selected"}]},
        {"id": 6, "type": "row", "title": "Mesh", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 9}, "panels": []},
        {"id": 7, "type": "timeseries", "title": "Unresponsive peers", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 0, "y": 10}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "kith_peers_silent{node=~\"$node\"} > 0", "legendFormat": "{{node}}"}]},
        {"id": 8, "type": "timeseries", "title": "Peer latency (maximum RTT)", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 8, "y": 10}, "fieldConfig": {"defaults": {"unit": "s", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "max by (node) (kith_peer_round_trip_seconds{node=~\"$node\"})", "legendFormat": "{{node}}"}]},
        {"id": 9, "type": "timeseries", "title": "Probe loss (maximum)", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 16, "y": 10}, "fieldConfig": {"defaults": {"unit": "percentunit", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "max by (node) (kith_peer_loss_ratio{node=~\"$node\"})", "legendFormat": "{{node}}"}]},
        {"id": 10, "type": "timeseries", "title": "Received through the mesh", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 0, "y": 18}, "fieldConfig": {"defaults": {"unit": "Bps", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum by (node) (rate(kith_peer_received_bytes_total{node=~\"$node\"}[$__rate_interval]))", "legendFormat": "{{node}}"}]},
        {"id": 11, "type": "timeseries", "title": "Sent through the mesh", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 8, "y": 18}, "fieldConfig": {"defaults": {"unit": "Bps", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum by (node) (rate(kith_peer_sent_bytes_total{node=~\"$node\"}[$__rate_interval]))", "legendFormat": "{{node}}"}]},
        {"id": 12, "type": "timeseries", "title": "Peers by preshared key", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 16, "y": 18}, "fieldConfig": {"defaults": {"unit": "short", "min": 0, "custom": {"stacking": {"mode": "normal"}, "fillOpacity": 20}}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum by (preshared_key) (kith_peers{node=~\"$node\"})", "legendFormat": "{{preshared_key}}"}]},
        {"id": 13, "type": "row", "title": "Policy", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 26}, "panels": []},
        {"id": 14, "type": "timeseries", "title": "Packets denied by policy", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 0, "y": 27}, "fieldConfig": {"defaults": {"unit": "pps", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum by (tier, direction) (rate(kith_policy_dropped_packets_total{node=~\"$node\"}[$__rate_interval]))", "legendFormat": "{{tier}} {{direction}}"}]},
        {"id": 15, "type": "timeseries", "title": "Non-policy drops by cause", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 8, "y": 27}, "fieldConfig": {"defaults": {"unit": "pps", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum by (cause) (rate(kith_guard_dropped_packets_total{node=~\"$node\"}[$__rate_interval])) > 0", "legendFormat": "{{cause}}"}]},
        {"id": 16, "type": "timeseries", "title": "nftables update latency", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 16, "y": 27}, "fieldConfig": {"defaults": {"unit": "s", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "histogram_quantile(0.5, sum by (le) (rate(kith_apply_duration_seconds_bucket{node=~\"$node\"}[$__rate_interval])))", "legendFormat": "p50"}, {"refId": "B", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "histogram_quantile(0.99, sum by (le) (rate(kith_apply_duration_seconds_bucket{node=~\"$node\"}[$__rate_interval])))", "legendFormat": "p99"}]},
        {"id": 17, "type": "timeseries", "title": "Identities and policies", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 6, "x": 0, "y": 35}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "max(kith_identities{node=~\"$node\"})", "legendFormat": "identities"}, {"refId": "B", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "max(kith_policies{node=~\"$node\"})", "legendFormat": "policies"}]},
        {"id": 18, "type": "timeseries", "title": "nftables set elements", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 6, "x": 6, "y": 35}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "kith_table_elements{node=~\"$node\"}", "legendFormat": "{{node}}"}]},
        {"id": 19, "type": "timeseries", "title": "Rejected claims", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 6, "x": 12, "y": 35}, "fieldConfig": {"defaults": {"unit": "ops", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum by (cause) (rate(kith_claims_rejected_total{node=~\"$node\"}[$__rate_interval])) > 0", "legendFormat": "{{cause}}"}]},
        {"id": 27, "type": "timeseries", "title": "Verdict mismatches", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 6, "x": 18, "y": 35}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "increase(kith_policy_disagreements_total{node=~\"$node\"}[$__rate_interval]) > 0", "legendFormat": "{{node}}"}, {"refId": "B", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "increase(kith_policy_table_undone_total{node=~\"$node\"}[$__rate_interval]) > 0", "legendFormat": "{{node}}: table modified externally"}]},
        {"id": 20, "type": "row", "title": "CNI and node capacity", "collapsed": false, "gridPos": {"h": 1, "w": 24, "x": 0, "y": 43}, "panels": []},
        {"id": 21, "type": "timeseries", "title": "CNI ADD latency", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 0, "y": 44}, "fieldConfig": {"defaults": {"unit": "s", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "histogram_quantile(0.5, sum by (le) (rate(kith_cni_operation_duration_seconds_bucket{operation=\"ADD\",node=~\"$node\"}[$__rate_interval])))", "legendFormat": "p50"}, {"refId": "B", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "histogram_quantile(0.99, sum by (le) (rate(kith_cni_operation_duration_seconds_bucket{operation=\"ADD\",node=~\"$node\"}[$__rate_interval])))", "legendFormat": "p99"}]},
        {"id": 22, "type": "timeseries", "title": "Failed CNI operations", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 8, "y": 44}, "fieldConfig": {"defaults": {"unit": "ops", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "sum by (operation) (rate(kith_cni_operation_duration_seconds_count{result=\"error\",node=~\"$node\"}[$__rate_interval]))", "legendFormat": "{{operation}}"}]},
        {"id": 23, "type": "timeseries", "title": "Pod IP usage", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 16, "y": 44}, "fieldConfig": {"defaults": {"unit": "percentunit", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "kith_pod_addresses_used{node=~\"$node\"} / (kith_pod_addresses_used + kith_pod_addresses_free)", "legendFormat": "{{node}} {{family}}"}]},
        {"id": 24, "type": "timeseries", "title": "Conntrack table usage", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 0, "y": 52}, "fieldConfig": {"defaults": {"unit": "percentunit", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "kith_conntrack_entries{node=~\"$node\"} / kith_conntrack_entries_limit", "legendFormat": "{{node}}"}]},
        {"id": 25, "type": "timeseries", "title": "Agent memory", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 8, "y": 52}, "fieldConfig": {"defaults": {"unit": "bytes", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "process_resident_memory_bytes{job=\"kith\",node=~\"$node\"}", "legendFormat": "{{node}}"}]},
        {"id": 26, "type": "timeseries", "title": "Agent CPU (cores)", "datasource": {"type": "prometheus", "uid": "$datasource"}, "gridPos": {"h": 8, "w": 8, "x": 16, "y": 52}, "fieldConfig": {"defaults": {"unit": "short", "min": 0}, "overrides": []}, "targets": [{"refId": "A", "datasource": {"type": "prometheus", "uid": "$datasource"}, "expr": "rate(process_cpu_seconds_total{job=\"kith\",node=~\"$node\"}[$__rate_interval])", "legendFormat": "{{node}}"}]}
      ]
    }
