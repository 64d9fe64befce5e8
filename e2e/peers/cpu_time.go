package peers

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// cpuPerUnit runs load and returns the CPU nanoseconds per unit of work. It adds up the CPU time of this process, of
// the ksoftirqd threads, and of the contender's agent. This process's time includes most of the kernel's packet
// processing, which for two pods on one node happens in the sending thread.
func (l *Lab) cpuPerUnit(c *contender, load func() (units int, err error)) (float64, error) {
	others := func() (time.Duration, error) {
		kernel, errKernel := ksoftirqdCPUTime()
		agent, err := l.agentCPUTime(c)
		return kernel + agent, errors.Join(errKernel, err)
	}
	before, errBefore := others()
	start := processCPUTime() // read this after calling others, which itself takes milliseconds of CPU time
	units, err := load()
	own := processCPUTime() - start
	after, errAfter := others()
	return float64(own+after-before) / float64(units), errors.Join(errBefore, err, errAfter)
}

func processCPUTime() time.Duration {
	var own unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &own) // cannot fail: every Linux kernel has this clock
	return time.Duration(own.Nano())
}

func ksoftirqdCPUTime() (time.Duration, error) {
	names, err := filepath.Glob("/proc/[0-9]*/comm")
	if err != nil {
		return 0, err
	}
	sum := time.Duration(0)
	for _, name := range names {
		comm, err := os.ReadFile(name)
		if err != nil || !strings.HasPrefix(string(comm), "ksoftirqd/") {
			continue
		}
		text, err := os.ReadFile(filepath.Join(filepath.Dir(name), "schedstat"))
		if err != nil {
			return 0, err
		}
		ns, err := strconv.ParseInt(strings.Fields(string(text) + " ?")[0], 10, 64)
		if err != nil {
			return 0, err
		}
		sum += time.Duration(ns)
	}
	return sum, nil
}

// agentCPUTime returns the CPU time of the container that runs a contender's agent, including its child processes.
func (l *Lab) agentCPUTime(c *contender) (time.Duration, error) {
	if c.program == "" {
		return 0, nil
	}
	pids, err := l.Processes(c.node, c.program)
	if err != nil {
		return 0, err
	}
	if len(pids) == 0 {
		return 0, fmt.Errorf("no %s runs on %s", c.program, c.node)
	}
	groups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pids[0]))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		switch {
		case len(fields) < 3:
		case strings.Contains(","+fields[1]+",", ",cpuacct,"):
			return readCPUAcctUsage(filepath.Join("/sys/fs/cgroup", fields[1], fields[2], "cpuacct.usage"))
		case fields[0] == "0":
			if t, err := readCPUStatUsage(filepath.Join("/sys/fs/cgroup", fields[2], "cpu.stat")); !errors.Is(err, os.ErrNotExist) {
				return t, err
			}
		}
	}
	return 0, fmt.Errorf("no cgroup counts the processor time of %s on %s", c.program, c.node)
}

func readCPUAcctUsage(file string) (time.Duration, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	ns, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	return time.Duration(ns), err
}

// readCPUStatUsage returns the CPU time in a cgroup v2 cpu.stat file.
func readCPUStatUsage(file string) (time.Duration, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), "usage_usec ")
	us, err := strconv.ParseInt(strings.Fields(rest + " ?")[0], 10, 64)
	return time.Duration(us) * time.Microsecond, err
}

// kernelThreads returns the PIDs of the kernel's threads, which are the children of kthreadd. It fails in a PID
// namespace, which hides them.
func kernelThreads() ([]int, error) {
	if name, _ := os.ReadFile("/proc/2/comm"); string(name) != "kthreadd\n" {
		return nil, errors.New("the kernel's threads are not visible: run in the host's PID namespace")
	}
	files, err := filepath.Glob("/proc/[0-9]*/stat")
	var pids []int
	for _, file := range files {
		text, _ := os.ReadFile(file) // empty if the process has exited
		// The state and the parent's PID follow the name, which may contain spaces and parentheses.
		fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
		if len(fields) > 1 && fields[1] == "2" {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			pids = append(pids, pid)
		}
	}
	return pids, err
}

// readCPUClocks returns the CPU time of each process that still exists.
func readCPUClocks(pids []int) map[int]time.Duration {
	const cpuClockSched = 2 // see make_process_cpuclock in the kernel's include/linux/posix-timers.h
	times := make(map[int]time.Duration, len(pids))
	for _, pid := range pids {
		var t unix.Timespec
		if unix.ClockGettime(int32(^pid<<3|cpuClockSched), &t) == nil {
			times[pid] = time.Duration(t.Nano())
		}
	}
	return times
}
