// Package bootrules keeps the nftables rules that protect a rebooted node until its agent runs.
//
// Input: the node firewall's permanent rules, and the peers and pod CIDRs whose traffic must use the tunnel. Output:
// the file boot.nft, the systemd unit that has it loaded, and whether such a file covered the current boot.
//
// Invariants:
//   - The file is replaced atomically. It is also input for nft -f, as kith-boot.service needs.
//   - Every rule in the file has a time limit.
//   - Each part of the file keeps its saved rules until the agent knows the current ones.
//   - A failed or denied API request alone never removes the file.
//   - The boot guard is deleted only after the agent's own guard and kube-proxy's rules are in the kernel, or once it
//     has expired.
//
// Out of scope: loading the file (cni/bootload), and compiling and adopting the firewall's table
// (policy/nodefirewall).
package bootrules

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/atomicfile"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/nft"
)

const (
	rulesFile = "boot.nft"
	// inUseFile exists while a NodeFirewall selects the node, also without bootProtection.
	inUseFile = "firewall-in-use"
	// BootCoverageFile, in the run directory, has the boot's ID and coverage, for agents that start after the guard is
	// gone.
	BootCoverageFile = "boot-coverage"

	fileHeader = "# Written by Kith's agent for the next boot. Changes are overwritten.\n"

	// minInterval is the minimum time between two updates of the file, because the mesh may change frequently.
	minInterval = time.Second
)

// PersistentFiles returns the names of the files in Reconciler.Dir that an uninstallation must remove. Nothing reads
// boot-checked, but an administrator's earlier copy of kith-boot.service writes it.
func PersistentFiles() []string {
	return []string{rulesFile, inUseFile, bootload.LoadsFile, "boot-checked"}
}

// Reconciler maintains the file boot.nft, and deletes the boot guard once the agent's own table has replaced it.
type Reconciler struct {
	Log *slog.Logger
	// Enabled is the key bootProtection. If it is false, the Reconciler removes the file.
	Enabled     bool
	Dir, RunDir string
	// NodeFirewallScript returns the firewall's part of the file, whether a NodeFirewall selects the node, and whether
	// both are known.
	NodeFirewallScript func() (script string, inUse, known bool)
	// TunnelTraffic returns the traffic that is routed into the tunnel, and whether these routes are complete and the
	// agent's own table guards the pod CIDRs.
	TunnelTraffic func() (TunnelTraffic, bool)
	// IsTranslated reports whether this node has applied DNAT to a TCP connection.
	IsTranslated func(client, dialed netip.AddrPort) bool
	// Changed must be notified when the result of NodeFirewallScript or TunnelTraffic may have changed.
	Changed task.Signal

	nftOptions []nft.Option
	guardGone  bool
	// savedPartialGuard is true if the saved guard is this Reconciler's, and lacks the pod range.
	savedPartialGuard bool
	routes            routeHistory
	outcome           bootload.Outcome

	mu           sync.Mutex
	coverage     agentapi.BootCoverage // empty until the kernel has been inspected
	savedContent string                // the expected content of the file
	saveErr      error
}

// FinishBootLoad waits for a running load of the saved rules, and prevents any later one in this boot. The agent must
// call it before it starts any task.
func (r *Reconciler) FinishBootLoad() {
	var err error
	if r.outcome, err = (bootload.Loader{RulesPath: filepath.Join(r.Dir, rulesFile), RunDir: r.RunDir}).Finish(); err != nil {
		r.Log.Warn("cannot tell whether the saved rules were loaded in this boot", "error", err)
	}
}

// Run keeps the file current until ctx is canceled.
func (r *Reconciler) Run(ctx context.Context) error {
	backoff := task.Backoff{Initial: minInterval, Max: 10 * time.Second}
	for changed := r.Changed.Subscribe(); ctx.Err() == nil; {
		var retry <-chan time.Time
		if r.reconcile(ctx) {
			backoff.Reset()
		} else {
			retry = time.After(backoff.Next())
		}
		earliest := time.After(minInterval)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry:
		}
		select {
		case <-ctx.Done():
		case <-earliest:
		}
	}
	return nil
}

// reconcile deletes the boot guard if possible, and updates the files. It returns false if it must be retried.
func (r *Reconciler) reconcile(ctx context.Context) bool {
	if err := r.retireGuard(ctx); err != nil && ctx.Err() == nil {
		r.Log.Warn("failed to take over from the boot guard; retrying", "error", err)
	}
	if err := r.recordNodeFirewallUse(); err != nil {
		r.Log.Debug("cannot record whether the node has a firewall", "error", err)
	}
	content, complete := r.content()
	err := updateFile(filepath.Join(r.Dir, rulesFile), content)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil && r.saveErr == nil {
		r.Log.Warn("failed to update the rules for the next boot; retrying", "error", err)
	}
	r.savedContent, r.saveErr = content, err
	return complete && r.guardGone && err == nil
}

// content returns what the file should contain, and whether both parts are current.
func (r *Reconciler) content() (text string, complete bool) {
	if !r.Enabled {
		return "", true
	}
	guardPart, firewallPart, found := strings.Cut(bootload.ReadFile(filepath.Join(r.Dir, rulesFile)), bootload.NodeFirewallHeading)
	guard, guardKnown := r.TunnelTraffic()
	firewall, _, firewallKnown := r.NodeFirewallScript()
	hasBetterGuard := guard.LacksPodRange && bootload.HasGuard(guardPart) && !r.savedPartialGuard
	if guardKnown && !hasBetterGuard {
		r.savedPartialGuard = guard.LacksPodRange
		guard.Pods.hiddenGateway = r.routes.hidesGatewayOf(guard.Pods.podCIDRs)
		guardPart = fileHeader + guardScript(guard, guardLifetime)
	} else if !found {
		guardPart = fileHeader
	}
	if firewallKnown {
		firewallPart = firewall
	} else if !found {
		return "", false // write no file: a boot with only the guard would be reported as covered
	}
	if guardPart == fileHeader && firewallPart == "" {
		return "", false // there is nothing to load
	}
	return guardPart + bootload.NodeFirewallHeading + firewallPart, guardKnown && !guard.LacksPodRange && firewallKnown
}

// retireGuard updates the boot's coverage, and deletes the boot guard if the agent's own guard has replaced it.
func (r *Reconciler) retireGuard(ctx context.Context) error {
	if r.guardGone {
		return nil
	}
	coverage, err := r.inspectGuard()
	if err != nil {
		return err
	}
	path, bootID := filepath.Join(r.RunDir, BootCoverageFile), bootload.ReadFile(bootload.BootIDPath)
	if r.guardGone = coverage == agentapi.BootNotCovered; r.guardGone {
		for _, recorded := range []agentapi.BootCoverage{agentapi.BootCovered, agentapi.BootGuardExpired} {
			if bootload.ReadFile(path) == bootID+string(recorded) {
				coverage = recorded
			}
		}
	}
	r.mu.Lock()
	r.coverage = coverage
	r.mu.Unlock()
	guard, known := r.TunnelTraffic()
	if r.guardGone || !known || guard.LacksPodRange {
		return nil
	}
	if replaced, err := r.agentTableGuards(guard.Nodes.Addresses); !replaced {
		return err
	}
	if coverage == agentapi.BootCovered && r.awaitsKubeProxy(ctx, guard.Pods) {
		return nil
	}
	recordErr := updateFile(path, bootID+string(coverage))
	err = r.deleteGuard(ctx)
	r.guardGone = err == nil
	return errors.Join(recordErr, err)
}

func (r *Reconciler) recordNodeFirewallUse() error {
	content := ""
	if _, inUse, known := r.NodeFirewallScript(); !known {
		return nil
	} else if inUse {
		content = "A NodeFirewall selects this node.\n"
	}
	return updateFile(filepath.Join(r.Dir, inUseFile), content)
}

// NodeFirewallWasInUse reports whether a NodeFirewall selected the node when an agent last knew the NodeFirewalls.
func (r *Reconciler) NodeFirewallWasInUse() bool {
	if _, err := os.Lstat(filepath.Join(r.Dir, inUseFile)); err == nil {
		return true
	}
	_, savedFirewall, _ := strings.Cut(bootload.ReadFile(filepath.Join(r.Dir, rulesFile)), bootload.NodeFirewallHeading)
	return savedFirewall != ""
}

// Coverage returns whether saved rules protected the current boot.
func (r *Reconciler) Coverage() agentapi.BootCoverage {
	if !r.Enabled {
		return ""
	}
	if r.outcome.Failed() {
		return agentapi.BootNotCovered
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.coverage
}

// Problems returns the reasons why this boot was not protected, or the next would not be. If another process has
// changed the file, Problems makes Run restore it.
func (r *Reconciler) Problems() (all []agentapi.Problem) {
	r.mu.Lock()
	saved, err := r.savedContent, r.saveErr
	r.mu.Unlock()
	if err != nil {
		all = append(all, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeBootRulesOutdated, Detail: err.Error()}))
	} else if bootload.ReadFile(filepath.Join(r.Dir, rulesFile)) != saved {
		r.Changed.Notify()
	}
	var gap string
	switch {
	case r.Enabled && r.outcome.Failed():
		gap = string(r.outcome)
	case r.outcome == bootload.Loaded && r.Coverage() == agentapi.BootNotCovered:
		gap = "the rules were loaded, but were gone when the agent started"
	default:
		return all
	}
	problem := agentapi.Problem{Code: agentapi.CodeBootUnitInactive, Detail: gap}
	if bootload.ProtectsNode(saved) {
		problem.Cause = agentapi.CauseFailsOpen
	}
	return append(all, problems.WithDefaults(problem))
}

// updateFile gives a file the content, or removes the file if content is empty.
func updateFile(path, content string) error {
	if content == "" {
		// Check for the file first. On a read-only file system, removing a missing file fails with EROFS.
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return os.Remove(path)
	}
	if bootload.ReadFile(path) == content {
		return nil
	}
	return atomicfile.Write(path, []byte(content), 0o600)
}
