package cluster

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config/configvalues"
)

// settingsFormat is an agents' ConfigMap with the settings that package manifest reads.
const settingsFormat = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"kith"},"data":{"kith.yaml":"policy: {tenantAudit: %t, maxElements: %d}"}}`

// auditAnnotationPattern matches the annotations in an object's JSON that policy.tenantAudit overrides.
var auditAnnotationPattern = regexp.MustCompile(`"kith\.network/(mode":"audit|enforce-from|enforce-until)"`)

// AgentSettings returns the agents' configuration. It is empty if Kith is not installed, and after an error.
func (c *Client) AgentSettings(ctx context.Context) (configvalues.Values, error) {
	file, err := c.API.CoreV1().ConfigMaps(c.Namespace).Get(ctx, DaemonSetName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		// Call Locate on a copy of the client. Locate changes the namespace, and other goroutines may be using c.
		located := Client{API: c.API, Namespace: c.Namespace}
		if _, err = located.Locate(ctx); err == nil {
			file, err = c.API.CoreV1().ConfigMaps(located.Namespace).Get(ctx, DaemonSetName, metav1.GetOptions{})
		}
	}
	if errors.Is(err, ErrNotInstalled) {
		return nil, nil
	} else if err != nil {
		return nil, RequestError("get", NewResource("", "configmaps").In(c.Namespace), err)
	}
	return configvalues.Parse(file.Data["kith.yaml"])
}

// ReadAgentSettings adds policy.tenantAudit and policy.maxElements to a snapshot. Tenants may not read the
// configuration, so the agents' Events in the given namespaces serve as evidence of policy.tenantAudit instead.
func (c *Client) ReadAgentSettings(ctx context.Context, s *Snapshot, namespaces []string) {
	settings, err := c.AgentSettings(ctx)
	ignored := settings.IgnoresTenantAudit()
	if err != nil && (auditAnnotationPattern.Match(s.NetworkPolicies) || auditAnnotationPattern.Match(s.Namespaces)) {
		assumption := "to allow audit mode"
		for _, namespace := range namespaces {
			events, err := c.API.CoreV1().Events(namespace).List(ctx, metav1.ListOptions{FieldSelector: "reason=" + string(agentapi.CodeAuditIgnored)})
			if err == nil && len(events.Items) > 0 {
				ignored, assumption = true, "to be false, because of a recent Event "+string(agentapi.CodeAuditIgnored)
			}
		}
		note := fmt.Sprintf("the setting policy.tenantAudit, which is assumed %s (%v)", assumption, err)
		s.markUnread(NewResource("", "configmaps"), note)
	}
	if limit := settings.ElementLimit(); ignored || limit > 0 {
		s.agentConfig = fmt.Appendf(nil, settingsFormat, !ignored, limit)
	}
}
