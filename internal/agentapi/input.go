package agentapi

// Codes of the problems with the objects that an agent reads from the API server.
const (
	CodeInputStale Code = "InputStale"
	CodeCRDMissing Code = "CRDMissing"
)

// A POST to CheckWatchesPath starts a check of the agent's watches, which lowers Input.AgeSeconds in later reports. The
// agent asks for the resource version, and adds a short watch, whose bookmark shows that no earlier event is missing.
// It starts at most one such check per resource in two seconds. A report counts a check only once the changes before it
// are in the kernel.
const CheckWatchesPath = "/v1/watches/check"

// Input describes the objects of one resource as a node has applied them.
type Input struct {
	// Resource is the plural name of the resource, such as "networkpolicies". A watch of only some objects adds a
	// suffix, as in "pods/local".
	Resource string `json:"resource"`
	// AgeSeconds is how long ago the objects were last known to equal those of the API server. Before the first list,
	// it counts from the start of the watch.
	AgeSeconds float64 `json:"ageSeconds"`
	// Digest identifies the objects and their resource versions. It is empty before the first list.
	Digest string `json:"digest,omitempty"`
}
