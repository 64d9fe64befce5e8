package cluster

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/configvalues"
)

// tenantAuditOff is an agents' ConfigMap that tells package manifest to enforce all NetworkPolicies.
const tenantAuditOff = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"kith"},"data":{"kith.yaml":"policy: {tenantAudit: false}"}}`

// auditAnnotationPattern matches the annotations in an object's JSON that policy.tenantAudit overrides.
var auditAnnotationPattern = regexp.MustCompile(`"kith\.network/(mode":"audit|enforce-from|enforce-until)"`)

// IgnoresTenantAudit reports whether the agents' configuration has policy.tenantAudit: false.
func (c *Client) IgnoresTenantAudit(ctx context.Context) (bool, error) {
	file, err := c.API.CoreV1().ConfigMaps(c.Namespace).Get(ctx, DaemonSet, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		// Call Locate on a copy of the client. Locate changes the namespace, and other goroutines may be using c.
		located := Client{API: c.API, Namespace: c.Namespace}
		if _, err = located.Locate(ctx); err == nil {
			file, err = c.API.CoreV1().ConfigMaps(located.Namespace).Get(ctx, DaemonSet, metav1.GetOptions{})
		}
	}
	if errors.Is(err, ErrNotInstalled) {
		return false, nil
	} else if err != nil {
		return false, RequestError("get", NewResource("", "configmaps").In(c.Namespace), err)
	}
	values, err := configvalues.Parse(file.Data["kith.yaml"])
	return values.IgnoresTenantAudit(), err
}

// ReadTenantAudit adds policy.tenantAudit to a snapshot. Tenants may not read the configuration, so the agents' Events
// in the given namespaces serve as evidence instead.
func (c *Client) ReadTenantAudit(ctx context.Context, s *Snapshot, namespaces []string) {
	ignored, err := c.IgnoresTenantAudit(ctx)
	if err != nil && (auditAnnotationPattern.Match(s.NetworkPolicies) || auditAnnotationPattern.Match(s.Namespaces)) {
		assumption := "to allow audit mode"
		for _, namespace := range namespaces {
			events, err := c.API.CoreV1().Events(namespace).List(ctx, metav1.ListOptions{FieldSelector: "reason=" + string(agentapi.CodeAuditIgnored)})
			if err == nil && len(events.Items) > 0 {
				ignored, assumption = true, "to be false, because of a recent Event "+string(agentapi.CodeAuditIgnored)
			}
		}
		s.Unchecked = append(s.Unchecked, fmt.Sprintf("the setting policy.tenantAudit, which is assumed %s (%v)", assumption, err))
	}
	if ignored {
		s.agentConfig = []byte(tenantAuditOff)
	}
}
