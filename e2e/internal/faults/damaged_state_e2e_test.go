//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"
)

// These paths are relative to /var/lib. The signing key is left intact, because an administrator must accept a new one.
const (
	journalFile      = "kith/ipam/addresses"
	rebuildableFiles = journalFile + " kith/wireguard.keys kith/claim kith/preshared kith/mesh kith/api-server kith-install/record"
)

// These scripts damage the file $file.
const (
	fillWithZeros = `size=$(stat -c %s $file); head -c $size /dev/zero >$file`
	keepFirstLine = `truncate -s $(head -n 1 $file | wc -c) $file` // leaves a valid journal without attachments
)

// damageAction builds an action that runs a script on each of the files, and then restarts the agent or the node. The
// agent must then report the damage, keep the files, and start a pod.
func damageAction(files, script string, restart func(*runningFault) (func() error, error)) func(*runningFault) (func() error, error) {
	return func(f *runningFault) (func() error, error) {
		forEachFile := func(script string) error {
			return f.runOnNode(f.target, fmt.Sprintf("cd /var/lib; for file in %s; do %s; done", files, script))
		}
		// Stop the agent first, because a running agent could overwrite the damaged files.
		stopped, err := f.signal(f.target, agentProgram, unix.SIGSTOP)
		if err != nil {
			return nil, err
		}
		damageErr := errors.Join(f.await("the agent stops", func() error { return requireStopped(stopped[0]) }), forEachFile(script))
		repair, err := restart(f)
		f.afterRepair(func() error {
			return f.awaitEvery(cliInterval, "the agent reports the damage", func() error {
				samples, err := f.scrapeMetrics(f.target)
				want := fmt.Sprintf("kith_diagnostics{code=\"StateDamaged\",severity=\"warning\"} %d\n", len(strings.Fields(files)))
				if err == nil && !strings.Contains(samples, want) {
					return fmt.Errorf("its metrics lack %q", want)
				}
				return err
			})
		})
		f.afterRepair(func() error { return forEachFile("rm $file.damaged") })
		f.afterRepair(func() error { return f.startAndDeletePod(f.target) })
		return repair, errors.Join(damageErr, err)
	}
}
