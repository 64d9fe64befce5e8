// Package ui serves the read-only web UI of `kith ui` on the user's own machine.
//
// Input: a [Cluster], which supplies the same data as the other commands. Output: static files (from the directory
// "page", with no build step), and JSON responses. The page polls one view of the traffic, which the server has
// already grouped and filtered.
//
// Invariants:
//   - Nothing in the cluster is changed.
//   - A request is served only if its Host is local, it is same-origin, and its path contains the access token.
//   - The page loads resources only from this server.
//   - A view names the sources that do not answer, and does not wait for them.
//
// Out of scope: how the cluster is accessed, and with which credentials (package uibackend).
package ui

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cli/flows"
	"github.com/kithnet/kith/cli/ui/traffic"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/why"
)

// Cluster is the UI's source of data. Its methods must be safe for concurrent use.
type Cluster interface {
	stateReader
	flowReader
	analyzer
}

type stateReader interface {
	Inventory(context.Context) (Inventory, error)
	Mesh(context.Context) (Mesh, error)
	// NodeReport returns one node's full report, which the page needs when Mesh contains only summaries.
	NodeReport(ctx context.Context, node string) (Node, error)
}

type flowReader interface {
	// Follow calls onRecord, possibly concurrently, for the agents' stored and new flow records, until ctx is done.
	Follow(ctx context.Context, onRecord func(flow.Record))
	// Sources returns what Follow currently lacks. It does not block.
	Sources() Sources
	// History returns the traffic history of a namespace, or of all if namespace is empty.
	History(ctx context.Context, namespace string) (History, error)
	// ResolveFilter looks up the names in a filter. namespace is their default, or empty for all.
	ResolveFilter(ctx context.Context, text, namespace string) []flows.Term
}

type analyzer interface {
	// Trace traces a connection. from and to have the syntax of the arguments of `kith why`.
	Trace(ctx context.Context, from, to string) (Trace, error)
	// Repair returns policies, as YAML, that would allow the connection of a recorded denial.
	Repair(ctx context.Context, denial flow.Record) (string, error)
	// DryRun evaluates the policies in manifests against the recorded flows, without applying them.
	DryRun(ctx context.Context, manifests string) (DryRunResult, error)
	// Suggest returns least-privilege policies, as YAML, that allow a workload's recorded flows in one direction.
	// workload has the form namespace/kind/name.
	Suggest(ctx context.Context, workload string, direction flow.Direction) (string, error)
}

// Inventory lists a cluster's pods and policies.
type Inventory struct {
	Cluster  string   `json:"cluster"` // name of the kubeconfig context
	Pods     []Pod    `json:"pods"`
	Policies []Policy `json:"policies"`
	// IncludeTests also shows the flows of deleted `kith test` namespaces.
	IncludeTests bool `json:"-"`
	// LabelSets shows which pods of a recorded denial have been replaced.
	LabelSets traffic.Pods `json:"-"`
	// Namespaces are the choices of the namespace picker, and Namespace is the initial one, or empty for all.
	Namespaces []string `json:"namespaces,omitempty"`
	Namespace  string   `json:"namespace,omitempty"`
	// DefaultNamespace is the namespace of the policies in a dry run that specify none.
	DefaultNamespace string `json:"defaultNamespace,omitempty"`
	// MissingPermissions describes the objects that the user may not read. If it is not empty, Pods and Policies are
	// incomplete.
	MissingPermissions []string `json:"unchecked,omitempty"`
	// NoLiveFlows explains why the agents cannot be queried. If it is set, the page shows only the traffic history.
	NoLiveFlows string `json:"noLiveFlows,omitempty"`
}

// Pod describes a pod for the page. Workload has the same form as in flow records, so that the page can match the two.
type Pod struct {
	Namespace         string `json:"namespace"`
	Name              string `json:"name"`
	Workload          string `json:"workload,omitempty"` // kind/name
	Node              string `json:"node,omitempty"`
	Address           string `json:"address,omitempty"`
	UnreachableReason string `json:"trouble,omitempty"`
	Ready             bool   `json:"ready"`
	// HistoryWorkload is the pod's workload as a History names it, if that differs from Workload.
	HistoryWorkload string `json:"historyWorkload,omitempty"`
}

// Policy is a human-readable description of a network policy.
type Policy struct {
	Name string `json:"name"` // NAMESPACE/NAME, or NAME for a ClusterNetworkPolicy, as in flow records
	Tier string `json:"tier"`
	// Audit is true if the policy is in audit mode, and therefore not enforced.
	Audit bool `json:"audit,omitempty"`
	// Subjects are the pods that the policy selects, as namespace/name.
	Subjects []string `json:"subjects"`
	// Ingress and Egress have a sentence for each rule. They are nil if the policy does not apply to that direction.
	Ingress []string `json:"ingress"`
	Egress  []string `json:"egress"`
}

// Mesh is the state of all nodes. In a large cluster, their reports are summarized.
type Mesh struct {
	Nodes []Node `json:"nodes"`
	// ProblemTexts lists the problems that `kith status` reports, as text.
	ProblemTexts []string `json:"trouble"`
	// Problems is ProblemTexts in structured form.
	Problems []Problem `json:"problems,omitempty"`
	// UnavailableReason explains why the user cannot see the mesh. If it is set, the other fields are empty.
	UnavailableReason string `json:"unavailable,omitempty"`
}

// Problem is a problem together with the names of all nodes that report it.
type Problem struct {
	agentapi.Problem
	Nodes []string `json:"nodes"`
}

// Node holds a node's status report, or the error that prevented reading it.
type Node struct {
	Node   string           `json:"node"`
	Error  string           `json:"error,omitempty"`
	Report *agentapi.Report `json:"report,omitempty"`
}

// Trace holds a connection's verdict and the hops on its path.
type Trace struct {
	From    string      `json:"from"`
	To      string      `json:"to"`
	Verdict why.Verdict `json:"verdict"`
	Summary string      `json:"says"`
	Hops    []Hop       `json:"stations"`
	Notes   []string    `json:"notes,omitempty"`
	// RecentRecords has a line for each recent flow record of the connection.
	RecentRecords []string `json:"seen,omitempty"`
	// SuggestedPolicies has the policies that would allow the connection, as YAML.
	SuggestedPolicies string `json:"suggested,omitempty"`
	// NoPathReason is set if no packet would be sent, because one end has no running pod.
	NoPathReason string `json:"-"`
}

// Hop is one step of a Trace.
type Hop struct {
	Kind why.HopKind `json:"kind"`
	Line
}

// Line is one line of a result: a verdict, its text, and the details shown below it.
type Line struct {
	Verdict why.Verdict `json:"verdict"`
	Text    string      `json:"says"`
	Details []string    `json:"below,omitempty"`
}

// DryRunResult is the effect that applying some policies would have.
type DryRunResult struct {
	Summary  string    `json:"says"`
	Sections []Section `json:"parts"`
	Notes    []string  `json:"notes,omitempty"` // warnings, such as incomplete flow records
}

// Section is a titled part of a DryRunResult.
type Section struct {
	Title string `json:"title"`
	Lines []Line `json:"lines"`
	// Collapsed hides the lines until the user opens the section.
	Collapsed bool `json:"collapsed,omitempty"`
}

// Server serves the web UI for one cluster.
type Server struct {
	cluster   Cluster
	token     string
	table     traffic.Table
	inventory atomic.Pointer[Inventory] // the latest that a page has loaded
	histories cache[string, *History]   // by namespace
	filters   cache[filterKey, []flows.Term]
}

// New returns a Server for c, with a new random access token.
func New(c Cluster) *Server {
	s := &Server{cluster: c, token: rand.Text()}
	s.inventory.Store(&Inventory{})
	return s
}

// URL returns the page's URL, including the access token, for a server that listens on at.
func (s *Server) URL(at net.Addr) string { return "http://" + at.String() + "/" + s.token + "/" }

// Serve serves the UI on l until ctx is done.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	group, ctx := errgroup.WithContext(ctx)
	server := &http.Server{
		Handler: s.Handler(), ReadHeaderTimeout: 10 * time.Second, MaxHeaderBytes: 64 << 10,
		// request contexts derive from ctx, so that queries of the cluster end on shutdown
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	group.Go(func() error {
		s.cluster.Follow(ctx, s.table.Add)
		return nil
	})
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
