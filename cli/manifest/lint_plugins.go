package manifest

import (
	"path"
	"strings"

	"github.com/kithnet/kith/policy/lint"
)

// addPluginEvidence records what an object shows about the plugin that enforces policies.
func (o lintObject) addPluginEvidence(evidence *lint.PluginEvidence, group string) {
	node := o.at.node
	var plugin lint.Plugins
	switch {
	case isForeignPolicy(group, o.Kind):
		evidence.WithPolicies |= lint.PluginPolicyGroups()[group]
	case group == "apps" && o.Kind == "DaemonSet":
		evidence.HasSystemDaemonSets = evidence.HasSystemDaemonSets || o.at.fromAPIServer && o.Namespace == "kube-system"
		if !o.at.fromAPIServer || textAt(node, "status.desiredNumberScheduled") != "0" {
			plugin = lint.PluginNames()[o.Name]
		}
	case group == "" && o.Kind == "ConfigMap":
		if agentConfig(o.at) != "" {
			evidence.InstalledPlugins |= lint.Kith
		} else if o.Name == "amazon-vpc-cni" && textAt(node, "data.enable-network-policy-controller") == "true" {
			evidence.InstalledPlugins |= lint.AmazonVPC // EKS Auto Mode has no DaemonSet
		}
	case strings.Contains(group, "."):
		for _, chart := range nodesAt(node, "spec.chart", "spec.chart.spec.chart", "spec.chartRef.name", "spec.source.chart", "spec.sources.chart") {
			plugin |= lint.PluginNames()[path.Base(chart.Value)]
		}
	}
	// Amazon's plugin enforces policies only on request. Otherwise another plugin may run beside it for that.
	if plugin&lint.AmazonVPC != 0 {
		hasFlag := hasAny(nodesAt(node, "spec.template.spec.containers.args"), "--enable-network-policy=true")
		if !hasFlag && textAt(node, "spec.values.enableNetworkPolicy", "spec.source.helm.valuesObject.enableNetworkPolicy") != "true" {
			plugin &^= lint.AmazonVPC
		}
	}
	evidence.InstalledPlugins |= plugin
}
