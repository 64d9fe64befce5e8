package uibackend

import (
	"context"
	"errors"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/cli/ui/traffic"
	"github.com/kithnet/kith/policy/history"
)

// History returns the traffic history of a namespace or of all, or the reason why the user has none to read.
func (b *Backend) History(ctx context.Context, namespace string) (ui.History, error) {
	var q cluster.HistoryQuery
	if namespace != "" {
		if len(validation.IsDNS1123Label(namespace)) > 0 {
			return ui.History{UnavailableReason: fmt.Sprintf("%q is not the name of a namespace.", namespace)}, nil
		}
		q.Namespaces = []string{namespace}
	}
	stored, err := b.ReadHistory(ctx, q)
	switch {
	case apierrors.IsForbidden(err):
		return ui.History{UnavailableReason: err.Error() + "."}, nil
	case errors.Is(err, cluster.ErrNoHistory):
		return ui.History{UnavailableReason: fmt.Sprintf("%v. The agents record one with the setting %s.", err, cluster.HistorySetting)}, nil
	case err != nil:
		return ui.History{}, cluster.WithoutURLs(err)
	}
	out := ui.History{
		Since: stored.Since, Until: stored.Until, PrecisionSeconds: int(history.RefreshInterval.Seconds()), Entries: traffic.NewHistory(stored.Records),
	}
	for _, g := range stored.Gaps {
		out.Gaps = append(out.Gaps, ui.HistoryGap{From: g.From, Until: g.Until, Namespace: g.Namespace, Node: g.Node, Cause: g.Reason})
	}
	return out, nil
}
