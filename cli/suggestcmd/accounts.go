package suggestcmd

import (
	"context"
	"encoding/json"
	"fmt"

	"golang.org/x/sync/errgroup"
	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/suggest"
)

// ReadAccounts asks the API server what the ServiceAccounts of the running pods may do in all namespaces. It leaves
// them unknown if the user may not list all pods or create SubjectAccessReviews.
func (in *Input) ReadAccounts(ctx context.Context, client *cluster.Client) error {
	if !in.snapshot.HasAllPods() {
		return nil
	}
	var pods struct {
		Items []struct {
			Metadata identity.PodKey
			Spec     struct{ ServiceAccountName string }
			Status   struct{ Phase corev1.PodPhase }
		}
	}
	if err := json.Unmarshal(in.snapshot.Pods, &pods); err != nil {
		return fmt.Errorf("read the pods' ServiceAccounts: %w", err)
	}
	reviews, ctx := errgroup.WithContext(ctx)
	reviews.SetLimit(cluster.Concurrency)
	byName, byPod := map[suggest.Account]*suggest.Account{}, map[identity.PodKey]*suggest.Account{}
	for _, p := range pods.Items {
		name := suggest.Account{Namespace: p.Metadata.Namespace, Name: p.Spec.ServiceAccountName}
		if name.Name == "" || p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed {
			continue
		}
		if byName[name] == nil {
			account := new(name)
			byName[name] = account
			reviews.Go(func() error { return reviewAccount(ctx, client, account) })
		}
		byPod[p.Metadata] = byName[name]
	}
	if err := reviews.Wait(); apierrors.IsForbidden(err) {
		return nil
	} else if err != nil {
		return err
	}
	in.accounts = map[identity.PodKey]suggest.Account{}
	for pod, account := range byPod {
		in.accounts[pod] = *account
	}
	return nil
}

// reviewAccount sets the permissions of a. It does not ask for Jobs, which the web servers of deployment tools may
// create. It asks for StatefulSets, because some operators, such as Zalando's, create no pods themselves.
func reviewAccount(ctx context.Context, client *cluster.Client, a *suggest.Account) (err error) {
	may := func(verb, group, resource string) bool {
		if err != nil {
			return false
		}
		review := &authorizationv1.SubjectAccessReview{Spec: authorizationv1.SubjectAccessReviewSpec{
			User:               "system:serviceaccount:" + a.Namespace + ":" + a.Name,
			Groups:             []string{"system:serviceaccounts", "system:serviceaccounts:" + a.Namespace, "system:authenticated"},
			ResourceAttributes: &authorizationv1.ResourceAttributes{Verb: verb, Group: group, Resource: resource},
		}}
		review, err = client.API.AuthorizationV1().SubjectAccessReviews().Create(ctx, review, metav1.CreateOptions{})
		return err == nil && review.Status.Allowed
	}
	a.CreatesPods = may("create", "", "pods") || may("create", "apps", "statefulsets")
	a.IsUnrestricted = a.CreatesPods && may("create", "nonexistent.kith.network", "nonexistent")
	a.ListsServices = may("list", "", "services")
	if err != nil {
		return fmt.Errorf("review the permissions of ServiceAccount %s/%s: %w", a.Namespace, a.Name, err)
	}
	return nil
}

// reportUnknownOperators says so if a result with new policies by namespace may lack operators. A floor without them
// would stop every new database, so that is undecided, unless the input is files, which cannot show permissions.
func (in Input) reportUnknownOperators(req suggest.Request, r *suggest.Result) {
	const effect = "operators get only their recorded connections, because "
	switch isOfFiles := in.snapshot.Pods == nil; {
	case in.accounts != nil || !r.AdmitsOperators:
	case isOfFiles:
		r.Notes = append(r.Notes, effect+"only a cluster can show their permissions")
	case req.WithFloor:
		r.OpenQuestions = append(r.OpenQuestions, effect+"you may not create SubjectAccessReviews; ask an administrator to run this command")
	default:
		r.Notes = append(r.Notes, effect+"you may not list all pods and create SubjectAccessReviews")
	}
}
