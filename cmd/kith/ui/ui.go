// Package ui shows a cluster in a browser: a page for the person who runs `kith ui`, served on that person's own machine.
//
// Input: a Cluster, that is what the other commands ask for. Output: the page (folder page, as it is, without a build), lists as JSON,
// and records of connections as server-sent events. Invariants: nothing is changed in the cluster; only requests that name this machine,
// come from the page itself, and have the token in their path are answered; what the page loads comes from here; of records the newest
// are kept, within a bound, and who reads more slowly than they come learns how many are missing.
//
// Out of scope: how a cluster is asked, and with whose rights (cmd/kith).
package ui

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/why"
)

// Cluster is who is asked. Its methods are called by several goroutines at once.
type Cluster interface {
	Inventory(context.Context) (Inventory, error)
	Mesh(context.Context) (Mesh, error)
	// Why follows a connection between two ends, as `kith why` names them.
	Why(ctx context.Context, from, to string) (Way, error)
	// Denied returns what a policy has denied today, as far as the nodes remember.
	Denied(ctx context.Context, policy string) (Denials, error)
	// Follow hands on records until ctx ends, and says which nodes do not answer.
	Follow(ctx context.Context, take func(flow.Record), say func(string)) error
}

// Rehearser is a Cluster that can also say what policies would do, and which are needed. Without one the page has no box for them.
type Rehearser interface {
	// Rehearse takes manifests of policies that would be applied.
	Rehearse(ctx context.Context, manifests string) (Rehearsal, error)
	// Suggest returns the least policies, as YAML, that allow what a workload was seen to do at an end. It is named as namespace/kind/name.
	Suggest(ctx context.Context, workload string, end flow.End) (string, error)
}

// NodeReporter is a Cluster that can return one node's full report, when those in Mesh are summarized.
type NodeReporter interface {
	NodeReport(ctx context.Context, node string) (Node, error)
}

// Inventory is what there is in the cluster.
type Inventory struct {
	Cluster  string   `json:"cluster"` // its name in the kubeconfig
	Pods     []Pod    `json:"pods"`
	Policies []Policy `json:"policies"`
	// HiddenWhenEmpty is a regular expression for namespaces whose flows are shown only while they have pods.
	HiddenWhenEmpty string `json:"hiddenWhenEmpty,omitempty"`
}

// Pod is a pod with the workload that records name.
type Pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Workload  string `json:"workload,omitempty"` // kind/name
	Node      string `json:"node,omitempty"`
	Address   string `json:"address,omitempty"`
	Trouble   string `json:"trouble,omitempty"`
	Ready     bool   `json:"ready"`
}

// Policy is a policy in words.
type Policy struct {
	Name string `json:"name"` // as records name it
	Tier string `json:"tier"`
	// Audit says that it decides nothing: it is in audit mode.
	Audit bool `json:"audit,omitempty"`
	// Subjects are the pods that it selects, as namespace/name.
	Subjects []string `json:"subjects"`
	// Ingress and Egress have a sentence for each rule. They are nil where the policy says nothing of a direction.
	Ingress []string `json:"ingress"`
	Egress  []string `json:"egress"`
}

// Mesh is the state of all nodes. In a large cluster, their reports are summarized.
type Mesh struct {
	Nodes []Node `json:"nodes"`
	// Trouble is what `kith status` says of them.
	Trouble []string `json:"trouble"`
	// Problems is Trouble in structured form.
	Problems []Problem `json:"problems,omitempty"`
}

// Problem is a problem with all nodes that observe it.
type Problem struct {
	agentapi.Problem
	Nodes []string `json:"nodes"`
}

// Node has either the node's report, or the reason why there is none.
type Node struct {
	Node   string           `json:"node"`
	Error  string           `json:"error,omitempty"`
	Report *agentapi.Report `json:"report,omitempty"`
}

// Denials are records of what was denied, and which nodes were asked and do not answer.
type Denials struct {
	Records []flow.Record `json:"records"`
	Silent  []string      `json:"silent"`
}

// Way is what a connection meets.
type Way struct {
	From     string      `json:"from"`
	To       string      `json:"to"`
	Verdict  why.Verdict `json:"verdict"`
	Says     string      `json:"says"`
	Stations []Station   `json:"stations"`
	Notes    []string    `json:"notes,omitempty"`
	// Seen is what the nodes have recorded of it, a line for each.
	Seen []string `json:"seen,omitempty"`
	// Suggested has the policies that would allow it, as YAML.
	Suggested string `json:"suggested,omitempty"`
}

// Station is a place on the way.
type Station struct {
	Kind why.Kind `json:"kind"`
	Line
}

// Line says something, with a verdict before it and reasons below it.
type Line struct {
	Verdict why.Verdict `json:"verdict"`
	Says    string      `json:"says"`
	Below   []string    `json:"below,omitempty"`
}

// Rehearsal is what would happen if policies were applied.
type Rehearsal struct {
	Says  string   `json:"says"`
	Parts []Part   `json:"parts"`
	Notes []string `json:"notes,omitempty"` // what is not known
}

// Part are the lines below a title.
type Part struct {
	Title string `json:"title"`
	Lines []Line `json:"lines"`
}

// Server serves the page of one cluster.
type Server struct {
	cluster Cluster
	token   string
	log     *record
}

// New makes a server with a token that nobody knows yet.
func New(c Cluster) *Server { return &Server{cluster: c, token: rand.Text(), log: newRecord()} }

// URL is where the page is, if the server serves there.
func (s *Server) URL(at net.Addr) string { return "http://" + at.String() + "/" + s.token + "/" }

// Serve answers browsers until ctx ends.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	group, ctx := errgroup.WithContext(ctx)
	server := &http.Server{
		Handler: s.Handler(), ReadHeaderTimeout: 10 * time.Second, MaxHeaderBytes: 64 << 10,
		BaseContext: func(net.Listener) context.Context { return ctx }, // streams end with it
	}
	group.Go(func() error { return s.cluster.Follow(ctx, s.log.take, s.log.say) })
	group.Go(func() error {
		if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	group.Go(func() error {
		<-ctx.Done()
		return server.Close()
	})
	return group.Wait()
}
