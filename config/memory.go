package config

import (
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
)

// MemoryVariable is the environment variable that has the container's memory limit, in bytes.
const MemoryVariable = "KITH_MEMORY_LIMIT"

// HeapLimit is how much of a container's memory limit the Go runtime may use before it collects garbage all the time. The rest
// is for what it does not count: what the kernel keeps for the process, its sockets and rules. 0: there is no limit.
func HeapLimit(container string) (int64, error) {
	if container == "" {
		return 0, nil
	}
	limit, err := strconv.ParseInt(container, 10, 64)
	if err != nil || limit < 0 {
		return 0, fmt.Errorf("%s is %q: want a number of bytes; set it with a resourceFieldRef to limits.memory", MemoryVariable, container)
	}
	return limit / 4 * 3, nil
}

// LimitHeap keeps this process's heap below its container's memory limit, unless GOMEMLIMIT says otherwise: garbage is collected
// before the kernel ends the process.
func LimitHeap() error {
	limit, err := HeapLimit(os.Getenv(MemoryVariable))
	if err == nil && limit > 0 && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(limit)
	}
	return err
}
