package host

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/internal/config"
)

// loadAndExtendRecord returns the node's install record, extended by the directories that an agent without a record may
// have used. It takes these directories from the request, the defaults, the container runtime's configuration, and the
// socket path in each conflist.
func (t *taskRunner) loadAndExtendRecord(loopbackBinary []byte) (installrecord.Record, error) {
	r, err := installrecord.Load(t.hostPath(installrecord.Dir))
	if err != nil {
		return r, err
	}
	t.result.FoundInstallRecord = r.ActiveStateDir != "" && !r.Damaged
	r.AddConfig(t.cfg)
	r.AddConfig(config.Default())
	runtime := t.detectRuntime(t.commandLines())
	r.BinDirs = t.withAllRevisions(installrecord.AppendNew(r.BinDirs, runtime.BinDirs...))
	r.ConfDirs = t.withAllRevisions(installrecord.AppendNew(r.ConfDirs, runtime.ConfDir))
	r.StateDirs = t.withAllRevisions(r.StateDirs)
	for _, dir := range r.ConfDirs {
		var list struct {
			Plugins []struct{ Type, Socket string }
		}
		if data, err := readLimitedFile(t.hostPath(dir, conflist.FileName)); err != nil || json.Unmarshal(data, &list) != nil {
			continue
		}
		for _, p := range list.Plugins {
			if p.Type == pluginName {
				r.RunDirs = installrecord.AppendNew(r.RunDirs, filepath.Dir(p.Socket))
			}
		}
	}
	if digest := installrecord.Digest(loopbackBinary); !slices.Contains(r.LoopbackDigests, digest) {
		r.LoopbackDigests = append(r.LoopbackDigests, digest)
	}
	// Set BinDir to the most recent directory that has the portmap plugin, because releaseAttachments runs the plugin
	// from there. The most recent directory comes last in the record.
	for _, dir := range r.BinDirs {
		if _, err := os.Stat(t.hostPath(dir, cni.Portmap)); err == nil {
			t.cfg.CNI.BinDir = dir
		}
	}
	return r, nil
}

// withAllRevisions adds the other revisions of each directory that is reached through a symbolic link named "current".
// snapd copies MicroK8s's directories for each revision, and `snap revert` would bring Kith's files back.
func (t *taskRunner) withAllRevisions(dirs []string) []string {
	for _, dir := range slices.Clone(dirs) {
		parent, rest, found := strings.Cut(dir, "/current/")
		if _, err := os.Readlink(t.hostPath(parent, "current")); !found || err != nil {
			continue
		}
		for _, revision := range listMatching(t.hostPath(parent), "*") {
			if info, err := os.Stat(filepath.Join(revision, rest)); err == nil && info.IsDir() {
				dirs = installrecord.AppendNew(dirs, filepath.Join(parent, filepath.Base(revision), rest))
			}
		}
	}
	return dirs
}

// updateRecord notes whether the keys of an unrecorded agent are missing, and saves the record. The cleanup is about to
// remove the evidence, and a second run must come to the same conclusion.
func (t *taskRunner) updateRecord(r *installrecord.Record) error {
	if r.ActiveStateDir == "" {
		rules, err := findKithNetfilterRules() // only an agent creates these rules, unlike the WireGuard devices
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(r.StateDirs, t.containsKeys); i >= 0 {
			r.ActiveStateDir, r.KeysMissing = r.StateDirs[i], false
		} else if len(rules) > 0 || len(t.findConflists(*r)) > 0 {
			r.KeysMissing = true
		}
	}
	dir := t.hostPath(installrecord.Dir)
	if err := errors.Join(os.MkdirAll(dir, 0o755), r.Save(dir)); err != nil && r.KeysMissing {
		t.addNote("cannot save %s, so a second cleanup will not report the missing keys: %v", installrecord.Dir, err)
	}
	return nil
}

// deleteRecord deletes the record of a node from which everything else has been removed, and sets Result.VerifiedClean.
func (t *taskRunner) deleteRecord(r installrecord.Record) error {
	if t.KeepState {
		return nil
	}
	if r.KeysMissing {
		return fmt.Errorf("the node's private keys were not found in %s, and its agent did not record its stateDir: "+
			"pass --config with that key. If the keys no longer exist, delete %s on the node",
			strings.Join(r.StateDirs, " or "), filepath.Join(installrecord.Dir, installrecord.FileName))
	}
	if r.Damaged {
		t.addNote("the record of Kith's directories was damaged, so files may remain in directories of earlier configurations")
	}
	unrecognized := t.findUnrecognizedKeyFiles(r)
	for _, path := range unrecognized {
		t.addNote("kept %s, which has the name of a key file but not its format: delete it if it is Kith's", path)
	}
	dir := t.hostPath(installrecord.Dir)
	if err := removeFiles(findByName(dir, installrecord.FileName)...); err != nil {
		return err
	}
	_ = unix.Rmdir(dir) // fails for a mount point
	t.result.VerifiedClean = !r.Damaged && len(unrecognized) == 0
	return nil
}
