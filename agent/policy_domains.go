package agent

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kithnet/kith/internal/atomicfile"
	"github.com/kithnet/kith/policy/fqdn"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/fqdn/tap"
)

// newFQDNTracker returns the tracker of the pods' DNS answers, with those that the previous agent saved.
func (pc *policyComponent) newFQDNTracker() *fqdn.Tracker {
	tracker := fqdn.New(pc.log, pc.table.SetWriter(), pc.openDNSTap)
	tracker.KeepIdleConnections(pc.conntrack)
	path := filepath.Join(pc.cfg.RunDir, fqdn.AnswersFile)
	previous, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	err = errors.Join(err, tracker.PersistAnswers(previous, func(text []byte) error { return atomicfile.Write(path, text, 0o600) }))
	if err != nil {
		pc.log.Warn("ignoring the saved DNS answers; pods must resolve a name again before a new rule for it applies", "file", path, "error", err)
	}
	return tracker
}

func (pc *policyComponent) openDNSTap(onResponse dns.ResponseFunc, onMissed func(dns.MissedResponse)) (fqdn.DNSTap, error) {
	t, err := tap.Open(pc.log, onResponse, onMissed)
	if err != nil {
		return nil, err
	}
	t.Ignore(pc.probeSockets.AwaitsResponse) // a lookup of `kith why` must not allow IPs for the pod
	return t, nil
}

// canRecordAllNames reports whether the traffic history is on, and the kernel can give it the names that pods resolve.
func (pc *policyComponent) canRecordAllNames() bool {
	if !pc.cfg.Flows.History {
		return false
	}
	err := tap.CheckKernel()
	if err != nil {
		pc.log.Warn("the traffic history will have IPs instead of domain names", "error", err)
	}
	return err == nil
}
