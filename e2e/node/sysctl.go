package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// KubeletSysctls returns the files of the sysctls that a kubelet sets at start. None is namespaced, so a write
// from inside a node would change the host.
func KubeletSysctls() []string {
	return []string{
		"/proc/sys/kernel/panic", "/proc/sys/kernel/panic_on_oops", "/proc/sys/vm/overcommit_memory", "/proc/sys/vm/panic_on_oom",
		"/proc/sys/kernel/keys/root_maxkeys", "/proc/sys/kernel/keys/root_maxbytes",
	}
}

// ReadKubeletSysctls returns the value of each of KubeletSysctls by path. It omits those that this kernel lacks.
func ReadKubeletSysctls() (map[string]string, error) {
	values := map[string]string{}
	for _, path := range KubeletSysctls() {
		value, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		values[path] = string(value)
	}
	return values, nil
}

// maskKubeletSysctls mounts a regular file over each of the KubeletSysctls in the node's mount namespace, so that the
// kubelet's writes do not reach the host.
func maskKubeletSysctls() error {
	values, err := ReadKubeletSysctls()
	if err != nil {
		return err
	}
	for path, value := range values {
		mask := "/run/sysctl-" + filepath.Base(path)
		if err := os.WriteFile(mask, []byte(value), 0o644); err != nil {
			return err
		}
		if err := unix.Mount(mask, path, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mask %s: %w", path, err)
		}
	}
	return nil
}
