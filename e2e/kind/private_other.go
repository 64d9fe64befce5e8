//go:build !linux

package kind

import (
	"context"
	"errors"

	"github.com/kithnet/kith/e2e/artifacts"
)

func startPrivateEngine(context.Context, *artifacts.Builder, artifacts.Set) (dockerEngine, string, error) {
	return dockerEngine{}, "", errors.ErrUnsupported
}

// DownTestCluster does nothing, because only Linux has the private engine.
func DownTestCluster(context.Context, *artifacts.Builder) error { return nil }

func deletePrivateCluster(context.Context, *artifacts.Builder, string, string) error {
	return errors.ErrUnsupported
}
