// Package deploy embeds the installation manifests in this directory, for the programs and tests that must match them.
package deploy

import (
	_ "embed"
	"strings"
)

//go:embed helm/kith/files/clusternetworkpolicies.yaml
var clusterNetworkPolicies string

//go:embed helm/kith/templates/admission.yaml
var admissionPolicies string

//go:embed kith.yaml
var manifest string

//go:embed uninstall.yaml
var uninstall string

//go:embed flow-export.yaml
var flowExport string

// Manifest returns the Helm chart rendered with its default values.
func Manifest() string { return manifest }

// Uninstall returns the objects that an uninstallation deletes, in order. They have only a kind and a name.
func Uninstall() string { return uninstall }

// FlowExport returns the strategic merge patch that adds the container for flows.export to the agents' DaemonSet.
func FlowExport() string { return flowExport }

// AdmissionPolicies returns the ValidatingAdmissionPolicies that restrict what kubelets, agents and other clients may
// write to Nodes, with their bindings. The result is the YAML that the chart installs for agents in namespace, without
// labels.
func AdmissionPolicies(namespace string) string {
	var b strings.Builder
	for line := range strings.Lines(admissionPolicies) {
		if !strings.HasPrefix(strings.TrimSpace(line), "{{- ") {
			b.WriteString(strings.ReplaceAll(line, "{{ $namespace }}", namespace))
		}
	}
	return b.String()
}

// ClusterNetworkPolicies returns the ClusterNetworkPolicy CRD as YAML.
func ClusterNetworkPolicies() string { return clusterNetworkPolicies }
