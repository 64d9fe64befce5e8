package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Processes returns the host PIDs of a node's processes that run the named program.
func (c *Cluster) Processes(node, program string) ([]int, error) {
	initProcess, err := c.nodeInit(node)
	if err != nil {
		return nil, err
	}
	nodeCgroupNS, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/cgroup", initProcess.PID))
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	var found []int
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		dir := filepath.Join("/proc", e.Name())
		name, _ := os.ReadFile(filepath.Join(dir, "comm"))
		if strings.TrimSpace(string(name)) != program {
			continue
		}
		// Match by cgroup path too: a container has its own cgroup namespace, but its cgroup is under the node's.
		groups, _ := os.ReadFile(filepath.Join(dir, "cgroup"))
		ns, _ := os.Readlink(filepath.Join(dir, "ns", "cgroup"))
		if ns == nodeCgroupNS || strings.Contains(string(groups), ":/"+node+"/") {
			found = append(found, pid)
		}
	}
	return found, nil
}

// Kill sends SIGKILL to every process of a node that runs the program. It fails if there is none.
func (c *Cluster) Kill(node, program string) error { return c.Signal(node, program, unix.SIGKILL) }

// Signal sends a signal to every process of a node that runs the program. It fails if there is none.
func (c *Cluster) Signal(node, program string, signal unix.Signal) error {
	pids, err := c.Processes(node, program)
	if err != nil {
		return err
	}
	if len(pids) == 0 {
		return fmt.Errorf("no %s runs on %s", program, node)
	}
	var failed []error
	for _, pid := range pids {
		failed = append(failed, unix.Kill(pid, signal))
	}
	return errors.Join(failed...)
}

// BlockAPIServer makes the API server unreachable until UnblockAPIServer is called. New and established connections get
// a TCP reset.
func (c *Cluster) BlockAPIServer() error {
	return c.runNftOnControlPlane("add table inet away; add chain inet away input { type filter hook input priority -300; }; " +
		fmt.Sprintf("add rule inet away input tcp dport %d reject with tcp reset", apiPort))
}

// UnblockAPIServer makes the API server reachable again after BlockAPIServer.
func (c *Cluster) UnblockAPIServer() error { return c.runNftOnControlPlane("delete table inet away") }

func (c *Cluster) runNftOnControlPlane(nft string) error {
	_, err := c.ExecOutput(c.Members[0].Name, "nft", nft)
	return err
}
