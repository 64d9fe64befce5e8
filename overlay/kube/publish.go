package kube

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/netip"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

const (
	minRetryDelay = 250 * time.Millisecond
	maxRetryDelay = 10 * time.Second
)

// policyDigestAnnotation is the Node annotation with a digest of the cluster policies applied in that node's kernel.
const policyDigestAnnotation = "kith.network/cluster-policies"

// Publish writes p to the local Node's annotations. It retries until it succeeds or ctx is canceled.
func (n *Nodes) Publish(ctx context.Context, p overlay.Publication) error {
	want := map[string]string{
		claim.SigningKeyAnnotation:  p.SigningKey.String(),
		claim.Annotation:            base64.StdEncoding.EncodeToString(p.Claim),
		overlay.AddressesAnnotation: overlay.FormatAddresses(p.Addresses),

		overlay.LostAddressesAnnotation: overlay.FormatAddresses(p.LostIPs),
		overlay.NodeTrafficAnnotation:   p.NodeTraffic,
		overlay.HubAnnotation:           p.Hub,
		overlay.NATEndpointsAnnotation:  p.NATEndpoints,
	}
	if hasOtherKey(n.cachedSelf(), p.SigningKey) {
		want[keyReplacedAnnotation] = "true"
	}
	return n.annotateWithRetry(ctx, want)
}

// PublishPolicyDigest writes the digest of the enforced policies to the local Node. It retries like Publish.
func (n *Nodes) PublishPolicyDigest(ctx context.Context, digest string) error {
	return n.annotateWithRetry(ctx, map[string]string{policyDigestAnnotation: digest})
}

// PublishEgressAddresses writes the EgressGateway addresses that this node has to the local Node. It retries like
// Publish.
func (n *Nodes) PublishEgressAddresses(ctx context.Context, addresses []netip.Addr) error {
	return n.annotateWithRetry(ctx, map[string]string{overlay.EgressAddressesAnnotation: overlay.FormatAddresses(addresses)})
}

// PublishEgressFailures writes overlay.EgressFailuresAnnotation to the local Node. It retries like Publish.
func (n *Nodes) PublishEgressFailures(ctx context.Context, failures string) error {
	return n.annotateWithRetry(ctx, map[string]string{overlay.EgressFailuresAnnotation: failures})
}

// PublishSecondaryAddresses writes overlay.SecondaryAddressesAnnotation to the local Node. It retries like Publish.
func (n *Nodes) PublishSecondaryAddresses(ctx context.Context, addresses []netip.Addr) error {
	return n.annotateWithRetry(ctx, map[string]string{overlay.SecondaryAddressesAnnotation: overlay.FormatAddresses(addresses)})
}

// AnnotationRejection returns the API server's reason for refusing annotations that are still being retried, or "". An
// unreachable API server and a missing Node do not count.
func (n *Nodes) AnnotationRejection() (reason string) {
	for _, text := range n.rejections.Range {
		reason = max(reason, text.(string)) // a stable choice among several
	}
	return reason
}

func (n *Nodes) annotateWithRetry(ctx context.Context, want map[string]string) error {
	backoff := task.Backoff{Initial: minRetryDelay, Max: maxRetryDelay}
	defer n.rejections.Delete(&backoff)
	for {
		if n.hasAnnotations(want) {
			return nil
		}
		err := n.patchAnnotations(ctx, want)
		if err == nil {
			return nil
		}
		// Admission policies and webhooks choose among these status codes. A failed webhook is an internal error.
		if apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err) || apierrors.IsInternalError(err) {
			n.rejections.Store(&backoff, err.Error())
		}
		delay := backoff.Next()
		n.log.Warn("failed to annotate the Node; retrying", "node", n.self, "retry", delay, "error", err)
		if !task.Sleep(ctx, delay) {
			return fmt.Errorf("annotate node %s: %w", n.self, ctx.Err())
		}
	}
}

func (n *Nodes) hasAnnotations(want map[string]string) bool {
	object, exists, err := n.informer.GetStore().GetByKey(n.self)
	if err != nil || !exists {
		return false
	}
	node, ok := object.(*corev1.Node)
	if !ok {
		return false
	}
	for name, value := range want {
		if node.Annotations[name] != value {
			return false
		}
	}
	return true
}

// patchAnnotations sets annotations on the local Node. An empty value removes the annotation.
func (n *Nodes) patchAnnotations(ctx context.Context, want map[string]string) error {
	annotations := make(map[string]any, len(want))
	for name, value := range want {
		if annotations[name] = value; value == "" {
			annotations[name] = nil
		}
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"annotations": annotations}})
	if err != nil {
		return fmt.Errorf("encode patch: %w", err)
	}
	_, err = n.client.CoreV1().Nodes().Patch(ctx, n.self, types.MergePatchType, patch, metav1.PatchOptions{})
	return err
}
