package agentapi

// InventoryPath serves the node's Inventory.
const InventoryPath = "/v1/inventory"

// Inventory is a dump of a node's kernel and agent state, for troubleshooting. It contains no secrets.
type Inventory struct {
	Parts []Part `json:"parts"`
}

// Part is one text file of an Inventory.
type Part struct {
	// File is the file's base name.
	File string `json:"file"`
	Text string `json:"text,omitempty"`
	// Missing explains why Text is empty or incomplete.
	Missing string `json:"missing,omitempty"`
}
