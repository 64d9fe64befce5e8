package agentapi

// InventoryPath serves the node's Inventory.
const InventoryPath = "/v1/inventory"

// Inventory is a dump of a node's kernel and agent state, for troubleshooting. It contains no secrets.
type Inventory struct {
	Files []InventoryFile `json:"parts"`
}

// InventoryFile is one text file of an Inventory.
type InventoryFile struct {
	// Name is the file's base name.
	Name string `json:"file"`
	Text string `json:"text,omitempty"`
	// MissingReason explains why Text is empty or incomplete.
	MissingReason string `json:"missing,omitempty"`
}
