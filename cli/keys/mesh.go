package keys

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
)

// acceptedKeyPrefix, followed by a node name, forms the name of a data field in the gossip Secret. The field holds a
// new signing key for that node, which the agents then trust instead of the one that they have stored.
const acceptedKeyPrefix = "node."

// Accept records the signing key of the named node's agent in the gossip Secret, and returns that key.
func Accept(ctx context.Context, client *cluster.Client, name string) (string, error) {
	nodes, err := client.Reports(ctx, cluster.Full, name)
	if err != nil {
		return "", err
	}
	node, err := client.API.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return "", fmt.Errorf("get node %s: %w", name, err)
	}
	key, patch, err := acceptKeyPatch(node, nodes[0])
	if err != nil {
		return "", err
	}
	if nodes[0].Published {
		if err := checkPublicationsProtected(ctx, client); err != nil {
			return "", fmt.Errorf("exec does not reach the agent on %s, and the key that it published cannot be trusted: %w", name, err)
		}
	}
	if _, err := client.API.CoreV1().Secrets(client.Namespace).Patch(ctx, gossipSecret, types.MergePatchType, patch, metav1.PatchOptions{}); err != nil {
		return "", fmt.Errorf("update secret %s/%s: %w", client.Namespace, gossipSecret, err)
	}
	return key, nil
}

// checkPublicationsProtected returns an error unless the admission policy that lets only an agent write its own Lease
// is installed and enforced. Without it, any other node could publish a key under this node's name.
func checkPublicationsProtected(ctx context.Context, client *cluster.Client) error {
	const name = "kith-status"
	api := client.API.AdmissionregistrationV1()
	if _, err := api.ValidatingAdmissionPolicies().Get(ctx, name, metav1.GetOptions{}); err != nil {
		return fmt.Errorf("get the admission policy: %w", err)
	}
	binding, err := api.ValidatingAdmissionPolicyBindings().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("get the admission policy's binding: %w", err)
	}
	if binding.Spec.PolicyName != name || !slices.Contains(binding.Spec.ValidationActions, admissionv1.Deny) {
		return fmt.Errorf("the admission policy %s is not enforced: apply Kith's manifest or chart again", name)
	}
	return nil
}

// acceptKeyPatch returns the signing key that the node's agent reports, and a patch for the gossip Secret that accepts
// it. The key in the Node's annotations is ignored.
func acceptKeyPatch(node *corev1.Node, n cluster.NodeStatus) (key string, patch []byte, err error) {
	if n.Report == nil {
		return "", nil, fmt.Errorf("%s is not responding: %s", n.Node, n.Error)
	}
	key = n.Report.Claim.SigningKey
	if raw, err := base64.StdEncoding.DecodeString(key); n.Report.Node != node.Name || err != nil || len(raw) != 32 {
		return "", nil, fmt.Errorf("the agent on %s did not report a valid signing key", node.Name)
	}
	patch, err = json.Marshal(map[string]any{"stringData": map[string]string{
		acceptedKeyPrefix + node.Name: string(node.UID) + " " + key,
	}})
	return key, patch, err
}

// RotateMesh requests a rotation of the WireGuard keys from the first agent that responds.
func RotateMesh(ctx context.Context, client *cluster.Client) (agentapi.Rotation, error) {
	var rotation agentapi.Rotation
	agents, err := client.Agents(ctx)
	if err != nil {
		return rotation, err
	}
	err = errors.New("no agent is running")
	for _, a := range agents {
		if a.Pod == nil || cluster.NotRunningReason(a.Pod) != "" {
			continue
		}
		err = client.RunOnAgent(ctx, a, &rotation, "mesh", "rotate", "--local", "--output", "json")
		if err == nil {
			break
		}
	}
	return rotation, err
}
