// Command mutants injects known faults into Kith, one at a time, and checks that the tests catch them. A mutant is a
// small text replacement in a copy of a source file that only the compiler sees (go test -overlay).
//
//	go run ./mutants [NAME...]    without names, run all mutants
//
// A mutant quotes source text and must follow each change of that text, so a fault gets a mutant only if it does one
// of the following:
//
//   - It makes a node enforce a policy wrongly. This includes domain rules, the node firewall, identities, the order of
//     commits and the pod gate.
//   - It weakens a guard: against spoofing or cleartext, of the pod range, at boot, of an egress gateway, or at
//     admission.
//   - It breaks keys or trust: WireGuard, preshared, signing and gossip keys, signed claims, or what a Node is granted.
//
// Other faults get ordinary tests only, such as those in reports, diagnostics, offline analyses, availability, repair,
// path MTU, connection resets, cost and container runtimes, or a guard that drops too much.
//
// Compiling takes much longer than most tests, so all mutants are compiled in at once, and an environment variable
// selects the active one. With none selected, the tests must pass.
//
// The command fails if a test passes with its mutant, if a name is unknown, or if the text to replace does not occur
// exactly once in its file. In the last case the code has changed, and the mutant must be updated. Mutants that only
// kernel tests catch need root.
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

// kernelTag is the build tag of tests that use the real kernel and need root.
const kernelTag = "kernel"

// mutant is a known fault, and the test that must catch it. It replaces the text right in file with the text wrong.
type mutant struct {
	name string // unique description of the fault, including the CVE if the fault is known from another project
	file string // relative to the repository root
	// right is the original source text, which must occur exactly once in file. wrong is its faulty replacement.
	right, wrong   string
	pkg            string // package of the test that must fail
	test           string // test name, or Test/subtest
	wantOutput     string // text that the failure output must contain, if the test checks several things
	tags           string
	failsByTimeout bool // the test catches the mutant only by timing out, so it runs in the background
}

// allMutants returns every mutant.
func allMutants() []mutant {
	return slices.Concat(
		// Policies
		policySemanticsMutants(), policyBypassMutants(), namespaceDeletionMutants(), setAndHashMutants(),
		auditModeMutants(), domainRuleMutants(), sameNamespaceMutants(), unknownPodMutants(), labelBarrierMutants(),
		labelChangeMutants(), staleInputMutants(), inFlightPacketMutants(), fastPathMutants(), podDetachMutants(),
		nodeFirewallMutants(), tableOwnerMutants(),
		// Guards
		antiSpoofingMutants(), icmpErrorMutants(), meshPortMutants(), underlayLeakMutants(), nodeHardeningMutants(),
		shortcutMutants(), nodeTrafficMutants(), podRangeMutants(), bootProtectionMutants(), egressGatewayMutants(),
		// Keys and trust
		claimForgeryMutants(), claimReplayMutants(), signingKeyMutants(), admissionCheckMutants(),
		untrustedInputMutants(), presharedKeyMutants(), presharedKeyLossMutants(), keyRotationMutants(),
		addressConflictMutants(), reservedRangeMutants(), peerConflictMutants(),
	)
}

func run(ctx context.Context, out io.Writer, wanted []string) error {
	root, err := filepath.Abs("..")
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(root, "tools", "go.mod")); err != nil {
		return errors.New("run it in the directory tools of a checkout")
	}
	var errs []error
	for _, name := range wanted {
		if !slices.ContainsFunc(allMutants(), func(m mutant) bool { return m.name == name }) {
			errs = append(errs, fmt.Errorf("there is no mutant %q: tools/mutants lists them", name))
		}
	}
	var tried []mutant
	for _, m := range allMutants() {
		if len(wanted) == 0 || slices.Contains(wanted, m.name) {
			tried = append(tried, m)
		}
	}
	return errors.Join(append(errs, runMutants(ctx, out, root, tried))...)
}
