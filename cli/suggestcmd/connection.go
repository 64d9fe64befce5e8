package suggestcmd

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/suggest"
)

// Repair holds the policies that allow one denied connection.
type Repair struct {
	Policies []networkingv1.NetworkPolicy `json:"suggested,omitempty"`
	// Notes are what the user must know before applying the policies.
	Notes []string `json:"suggestionNotes,omitempty"`
	// YAML has the policies, after the notes as comments.
	YAML string `json:"-"`
}

// RepairConnection returns the policies that allow one connection. denials has a record for each direction and IP
// family that denies it. The snapshot needs the policies of both ends, but no pods.
func RepairConnection(ctx context.Context, client *cluster.Client, snapshot cluster.Snapshot, denials []flow.Record) (repair Repair, err error) {
	in, err := readEnds(ctx, client, snapshot, denials)
	if err != nil {
		return repair, err
	}
	if len(in.missingPermissions) > 0 {
		repair.Notes = []string{"you may not list all workloads, so check that no label in the selectors changes at run time"}
	}
	var all []suggest.Policy
	for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
		in.Traffic.Records = slices.DeleteFunc(slices.Clone(denials), func(r flow.Record) bool { return string(r.Direction) != d.String() })
		if len(in.Traffic.Records) == 0 {
			continue
		}
		result, _, err := in.Generate(suggest.OneConnectionRequest(in.Traffic.Records, d), "json")
		if len(result.Omissions) > 0 {
			err = errors.New(result.Omissions[0].Reason)
		}
		if err != nil {
			return Repair{}, err
		}
		all, repair.Notes = append(all, result.Policies...), slices.Concat(repair.Notes, result.OpenQuestions, result.Notes)
	}
	for _, note := range repair.Notes {
		repair.YAML += "# note: " + phrase.OneLine(note) + "\n"
	}
	var list networkingv1.NetworkPolicyList
	asJSON, jsonErr := in.renderPolicies(all, "json")
	asYAML, yamlErr := in.renderPolicies(all, "yaml")
	err = errors.Join(jsonErr, yamlErr, json.Unmarshal(asJSON, &list))
	repair.Policies, repair.YAML = list.Items, repair.YAML+"---\n"+string(asYAML)
	return repair, err
}

// readEnds adds all pods and controllers of the records' namespaces to the snapshot, because a selector must tell a
// workload from the others there.
func readEnds(ctx context.Context, client *cluster.Client, snapshot cluster.Snapshot, records []flow.Record) (in Input, err error) {
	namespaces := map[string]cluster.Resource{}
	for _, r := range records {
		for _, owner := range []*flow.Owner{r.Source.Owner, r.Destination.Owner} {
			if owner != nil && owner.Pod != "" {
				namespaces[owner.Namespace] = cluster.Pods.In(owner.Namespace)
			}
		}
	}
	if snapshot.Pods, err = client.ListTrimmed(ctx, slices.Collect(maps.Values(namespaces))...); err != nil {
		return in, err
	}
	if in.Manifests, err = manifest.Read(manifest.LiveSource(snapshot.Manifests())); err != nil {
		return in, err
	}
	in.snapshot, in.Suggest.PodCIDRs = snapshot, readPodCIDRs(ctx, client)
	for namespace := range namespaces {
		err = errors.Join(err, in.readControllers(ctx, client, namespace, nil))
	}
	return in, err
}
