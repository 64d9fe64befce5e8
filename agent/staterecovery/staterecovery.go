// Package staterecovery lets the agent start with damaged state files, as after a power loss.
//
// Input: the state directory, the pods' veths, and the container runtime's cache of CNI results. Output: an IPAM store
// and keys that the agent can use, and a problem for each file that was replaced.
//
// Invariants:
//   - A damaged file is renamed, and emptied if it may hold secret keys. The renamed file is the only record of the
//     damage, so the report survives a restart of the agent.
//   - A file of a newer format is not treated as damaged.
//   - An attachment is recovered only if its veth exists, and the kernel does not contradict the runtime's record.
//
// Out of scope: getting a new signing key accepted. docs/reference/state-files.md has the decision for each file.
package staterecovery

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/atomicfile"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/wireguard"
)

// LoadKeys sets the mesh's damaged files aside, and then loads the node's keys. It generates any missing key.
func LoadKeys(dir disk.Dir) (*wireguard.Keyring, disk.Signer, error) {
	if err := dir.SetAsideDamaged(); err != nil {
		return nil, disk.Signer{}, fmt.Errorf("keep a damaged state file: %w", err)
	}
	file := dir.File(wireguard.KeyFile)
	keys, err := wireguard.LoadKeys(file)
	if errors.Is(err, wireguard.ErrInvalidKeyFile) {
		if err = file.SetAside(); err == nil {
			keys, err = wireguard.LoadKeys(file)
		}
	}
	if err = errors.Join(err, dir.EraseDamagedKeys(wireguard.KeyFile)); err != nil {
		return nil, disk.Signer{}, err
	}
	signer, err := dir.LoadSigner()
	return keys, signer, err
}

// Problems returns a problem for each file in the directories that was recently set aside as damaged.
func Problems(now time.Time, dirs ...string) (all []agentapi.Problem) {
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // the directory of the install record need not exist
		for _, e := range entries {
			name, damaged := strings.CutSuffix(e.Name(), atomicfile.DamagedSuffix)
			if !damaged {
				continue
			}
			if info, err := e.Info(); err == nil && now.Sub(info.ModTime()) < problems.Of(agentapi.CodeStateDamaged).Retention {
				all = append(all, problems.WithDefaults(agentapi.Problem{
					Code:   agentapi.CodeStateDamaged,
					Object: "file " + filepath.Join(dir, name),
					Detail: fmt.Sprintf("it was damaged or lost, and was replaced at %s; %s records this",
						info.ModTime().UTC().Format(time.RFC3339), e.Name()),
				}))
			}
		}
	}
	return all
}
