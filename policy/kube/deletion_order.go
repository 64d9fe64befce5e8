package kube

import (
	"context"
	"time"

	"k8s.io/apimachinery/pkg/util/version"
	"k8s.io/client-go/discovery"

	"github.com/kithnet/kith/internal/task"
)

// maxVersionRetryDelay limits the backoff between requests for the API server's version.
const maxVersionRetryDelay = time.Hour

// deletesPodsFirst reports whether a cluster with this API server version deletes a namespace's pods before its
// policies. The namespace controller guarantees that order from Kubernetes 1.34 (KEP-5080). The controller may be one
// minor version older than the API server, so the server must be at least 1.35.
func deletesPodsFirst(server string) bool {
	v, err := version.ParseGeneric(server)
	return err == nil && v.AtLeast(version.MajorMinor(1, 35))
}

// detectOrderedDeletion requests the API server's version until it succeeds or ctx is canceled, and returns the result
// of deletesPodsFirst. The check need not be repeated, because a 1.35 cluster that is downgraded by one minor version
// still deletes pods first.
func detectOrderedDeletion(ctx context.Context, server discovery.ServerVersionInterface) (ordered bool) {
	backoff := task.Backoff{Max: maxVersionRetryDelay}
	for {
		if v, err := server.ServerVersion(); err == nil {
			return deletesPodsFirst(v.GitVersion)
		}
		if !task.Sleep(ctx, backoff.Next()) {
			return false
		}
	}
}
