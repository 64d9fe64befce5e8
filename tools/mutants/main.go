// Command mutants puts known mistakes into Kith, one at a time, and sees that the tests catch them. A mutant is a source file
// with a few words replaced by others, in a copy that only the compiler sees (go test -overlay).
//
//	go run ./mutants [NAME...]      all of them if none is named
//
// Compiling takes much longer than most tests. So all mutants are compiled at once, and an environment variable chooses the
// one that a test runs with. Without any, the tests must pass.
//
// It fails if a test passes with its mutant, if the words to replace are not in the file exactly once (then the code has moved
// and the mutant must follow), and if it is given a name that no mutant has. Some mutants show in the kernel only: their tests
// need root.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Stdout, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// inKernel is the tag of tests that need the kernel, and root.
const inKernel = "kernel"

// mutant is a known mistake, and the test that catches it.
type mutant struct {
	name         string // where it was made before, if it was
	file         string // relative to the repository
	right, wrong string
	pkg          string // whose test must fail
	test         string // or one of its subtests, behind a slash
	says         string // what the failure must say, where the test looks at several things
	tags         string
	waits        bool // the test fails by waiting in vain: others run meanwhile
}

// all are the mutants that are tried, those of one package together.
func all() []mutant {
	return slices.Concat(inPolicy(), inFiles(), inGuards(), inClaims(), inOldClaims(), inSigningKeys(), inAdmissionCheck(), inNews(), inSecrets(), inGrants(), inBounds(), inMesh(), inSizes(),
		inPlan(), inEngine(), inOrder(), inStakes(),
		inDeletions(), inLists(), inUnknown(), inOrderAndBound(), inGuard(), inBorders(), inErrors(), inForgotten(), inOwner(), inMeshPorts(), inLives(), inNames(), inConnections(), inShares(), inProofs(), inRepair(), inUndone(), inEvidence(), inSelfCheck(), inAudit(), inDigests(), inFastPath(), inDetach(), inSupport(), inScale(),
		inFlight(), inNodeTraffic(), inOutages(), inKeyRecovery(), inAPIOutages(), inRouting(), inPodSurroundings())
}

func run(ctx context.Context, out io.Writer, wanted []string) error {
	root, err := filepath.Abs("..")
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(root, "tools", "go.mod")); err != nil {
		return errors.New("run it in the folder tools of a checkout")
	}
	var errs []error
	for _, name := range wanted {
		if !slices.ContainsFunc(all(), func(m mutant) bool { return m.name == name }) {
			errs = append(errs, fmt.Errorf("there is no mutant %q: tools/mutants lists them", name))
		}
	}
	var tried []mutant
	for _, m := range all() {
		if len(wanted) == 0 || slices.Contains(wanted, m.name) {
			tried = append(tried, m)
		}
	}
	return errors.Join(append(errs, tryAll(ctx, out, root, tried))...)
}
