package trace

import (
	"fmt"
	"io"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"github.com/kithnet/kith/cmd/kith/internal/suggest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/why"
)

func protocolName(p uint8) string { return identity.Protocol(p).String() }

// sign is a verdict in one letter.
func sign(v why.Verdict) string {
	switch v {
	case why.Passes:
		return "✓"
	case why.Stops:
		return "✗"
	}
	return "?"
}

// Print draws the way of a connection, a line for each station, with its reasons below.
func Print(w io.Writer, r why.Result) {
	fmt.Fprintf(w, "%s %s → %s %s\n", sign(r.Verdict), r.From, r.To, Outcome(r))
	for _, s := range r.Stations {
		if s.Kernel != nil && s.Kernel.Differs {
			fmt.Fprintf(w, "!!! %s\n", Alarm(s))
		}
	}
	fmt.Fprintln(w)
	for _, s := range r.Stations {
		fmt.Fprintf(w, "  %s %-8s %s\n", sign(s.Verdict), s.Kind, Summary(s))
		for _, line := range Details(s) {
			fmt.Fprintf(w, "%13s%s\n", "", line)
		}
	}
	if r.Others != "" {
		fmt.Fprintf(w, "\nThis is %s.\n", r.Others)
	}
	if len(r.Seen) > 0 {
		fmt.Fprintln(w, "\nWhat the nodes have recorded of it:")
	}
	for _, record := range r.Seen {
		fmt.Fprintf(w, "  %s\n", record)
	}
}

// Outcome is what becomes of the connection.
func Outcome(r why.Result) string {
	end := map[why.Verdict]string{why.Passes: "gets through", why.Stops: "does not get through", why.Unclear: "may get through"}
	ends := end[r.Verdict]
	if last := r.Stations[len(r.Stations)-1]; r.Verdict == why.Passes && last.Kind == why.Destination && last.Node == "" {
		ends = "leaves the cluster"
	}
	if r.Cause != "" {
		ends += ": " + r.Cause
	}
	return ends
}

// Summary is a station in a line. Policies decide on a node.
func Summary(s why.Station) string {
	if s.Policy != nil {
		return s.Node + ": " + s.Says
	}
	return s.Says
}

// Details are the lines below a station.
func Details(s why.Station) []string {
	var lines []string
	if s.Policy != nil && s.Policy.Nearest != nil {
		n := s.Policy.Nearest
		rule := fmt.Sprintf("rule %d of %s", n.Rule, n.Policy)
		if n.Name != "" {
			rule += fmt.Sprintf(" (%s)", n.Name)
		}
		lines = append(lines, "the nearest is "+rule+":")
		for _, d := range n.Differs {
			lines = append(lines, "  "+d)
		}
	}
	lines = append(lines, s.Notes...)
	if s.Kernel != nil && (s.Kernel.Passes || s.Verdict != why.Passes) { // else it waits for a name server's answer, as a note says
		lines = append(lines, "the kernel "+does(s.Kernel.DroppedBy))
	}
	return lines
}

// does says what a kernel does with a connection, of which a rule may drop the packets.
func does(droppedBy string) string {
	if droppedBy == "" {
		return "lets it through"
	}
	return "drops it: " + droppedBy
}

// Alarm says that a node's kernel does not do what the policies say.
func Alarm(s why.Station) string {
	if s.Kernel.Passes {
		return fmt.Sprintf("THE KERNEL OF %s LETS THROUGH WHAT THE POLICIES DENY. `kith status` says what the node waits for.", strings.ToUpper(s.Node))
	}
	return fmt.Sprintf("THE KERNEL OF %s DROPS WHAT THE POLICIES ALLOW. `kith status` says what the node waits for.", strings.ToUpper(s.Node))
}

// PrintLocal says what this node's kernel does.
func PrintLocal(w io.Writer, said LocalReport) {
	fmt.Fprintf(w, "the kernel of this node %s\n", does(said.DroppedBy))
	for _, o := range said.Obstacles {
		fmt.Fprintln(w, o)
	}
	if said.Listening != nil && !*said.Listening {
		fmt.Fprintln(w, "nothing listens there")
	}
	for _, r := range said.Flows {
		fmt.Fprintln(w, r)
	}
}

// PrintSuggestions writes policies as kubectl apply reads them.
func PrintSuggestions(w io.Writer, all []networkingv1.NetworkPolicy) error {
	if len(all) == 0 {
		return nil
	}
	text, err := suggest.YAML(all)
	fmt.Fprint(w, "\nThis would allow it:\n\n", text)
	return err
}
