package testcmd

import (
	"context"
	"errors"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/connectivity"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/phrase"
)

// errNoObjects means that the cluster has no object of the kind that a check tests.
var errNoObjects = errors.New("the cluster has none")

// checkObjects runs the check of the NodeFirewalls or of the EgressGateways. only is the value of --only.
func checkObjects(ctx context.Context, client *cluster.Client, check string, nodes, only []string) ([]connectivity.Result, error) {
	r, run := connectivity.Result{Check: check, Title: "NodeFirewalls", Outcome: connectivity.Passed, NextCommand: "kith status"}, checkFirewalls
	if check == connectivity.Gateways {
		r.Title, run = "EgressGateways", checkGateways
	}
	switch err := run(ctx, client, nodes, &r); {
	case errors.Is(err, errNoObjects), apierrors.IsNotFound(err):
		if len(only) == 0 {
			return nil, nil
		}
		r.Outcome, r.Summary = connectivity.NotRun, errNoObjects.Error()
	case apierrors.IsForbidden(err):
		r.Outcome, r.Summary = connectivity.NotRun, err.Error()
	case err != nil:
		return nil, err
	}
	if len(r.Failures) > 0 {
		r.Outcome, r.Summary = connectivity.Failed, phrase.Count(len(r.Failures), "failure")
	} else {
		r.NextCommand = ""
	}
	return []connectivity.Result{r}, nil
}
