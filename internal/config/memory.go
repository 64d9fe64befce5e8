package config

import (
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
)

// MemoryVariable is the environment variable that holds the container's memory limit in bytes.
const MemoryVariable = "KITH_MEMORY_LIMIT"

// HeapLimit converts a container memory limit, given as a decimal number of bytes, to a soft memory limit for the Go
// runtime. It returns 0 if there is no container limit. It leaves a quarter for kernel memory that is charged to the
// container, such as socket buffers and nftables rules.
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

// LimitHeap sets the Go runtime's memory limit from MemoryVariable, so that garbage is collected before the container
// is OOM-killed. It does nothing if GOMEMLIMIT is set.
func LimitHeap() error {
	limit, err := HeapLimit(os.Getenv(MemoryVariable))
	if err == nil && limit > 0 && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(limit)
	}
	return err
}
