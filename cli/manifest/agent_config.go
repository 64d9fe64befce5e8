package manifest

import (
	"github.com/kithnet/kith/internal/config/configvalues"
	"github.com/kithnet/kith/policy"
)

// agentConfig returns the configuration file if a ConfigMap is that of Kith's agents, and otherwise "".
func agentConfig(src sourceObject) string {
	meta, data := valueAtKeys(src.node, "metadata"), valueAtKeys(src.node, "data")
	if meta == nil || data == nil || stringField(meta, "name") != "kith" {
		return ""
	}
	// A list from the API server may have any tenant's ConfigMap of this name. Package cluster passes the real settings
	// in a ConfigMap without a namespace.
	if src.fromAPIServer && stringField(meta, "namespace") != "" {
		return ""
	}
	return stringField(data, "kith.yaml")
}

// readAgentConfig reads the settings of the agents that change which rules they enforce.
func (r *reader) readAgentConfig(src sourceObject) {
	values, err := configvalues.Parse(agentConfig(src))
	if err != nil {
		defer r.decoder.setOutcome(len(r.decoder.validationErrors), objectStored)
		r.decoder.addFieldError(src, "data", "kith.yaml: "+withoutQuotedInput(err))
	}
	r.objects.cluster.IgnoreTenantAudit = r.objects.cluster.IgnoreTenantAudit || values.IgnoresTenantAudit()
	r.objects.maxElements = max(r.objects.maxElements, values.ElementLimit())
}

// ignoredAuditAnnotations names the objects whose annotations the agents ignore. It must run before
// Cluster.SeparateUnenforced.
func (o *objectSet) ignoredAuditAnnotations() (names []string) {
	if !o.cluster.IgnoreTenantAudit {
		return nil
	}
	for _, n := range o.cluster.Namespaces {
		if policy.IsAuditMode(n.Mode) {
			names = append(names, "Namespace "+n.Name)
		}
	}
	for _, p := range o.cluster.Policies {
		if _, overridden := p.WithoutTenantAudit(); overridden {
			names = append(names, p.Key().String())
		}
	}
	return names
}
