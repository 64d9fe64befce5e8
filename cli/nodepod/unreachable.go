package nodepod

import (
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
)

// ErrNodeUnreachable is wrapped by the error of a pod that cannot run because its node's kubelet does not respond.
var ErrNodeUnreachable = errors.New("the node is unreachable")

const (
	// kubeletTimeout is how long a kubelet may take to report a new pod. It does so before it pulls the image.
	kubeletTimeout = time.Minute
	// nodeCheckInterval is how often a wait for a pod checks whether the pod's node has become unreachable.
	nodeCheckInterval = 3 * time.Second
)

// checkReachable returns an error that wraps ErrNodeUnreachable if a node is known to be unreachable. A Node that
// cannot be read counts as reachable, so that the pod's own status decides.
func (r *Runner) checkReachable(ctx context.Context, name string) error {
	node, err := r.client.API.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		return fmt.Errorf("%w: its Node has been deleted", ErrNodeUnreachable)
	case err == nil && cluster.NodeUnreachable(node):
		return fmt.Errorf("%w: its kubelet has stopped posting its status", ErrNodeUnreachable)
	}
	return nil
}
