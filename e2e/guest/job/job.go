// Package job defines the contract between the host and the guest's init process: what to run, and the paths of its
// files. The host writes a Spec as JSON into the initramfs, and init reads it.
package job

// Paths and devices in the guest that both the host and init use.
const (
	// Dir is the program's working directory.
	Dir = "/job"
	// SpecFile holds the Spec.
	SpecFile = "/spec.json"
	// Modules is the directory of kernel modules. ModuleOrder lists their file names in load order, one per line.
	Modules     = "/modules"
	ModuleOrder = "/modules/order"
	// ResultDevice is the second serial port, where init writes the exit code as one decimal line.
	ResultDevice = "/dev/ttyS1"
)

// Spec specifies the program to run in the guest.
type Spec struct {
	// Program is the program's path in the guest.
	Program string   `json:"program"`
	Args    []string `json:"args"`
	Env     []string `json:"env"`
}
