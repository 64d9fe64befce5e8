package probe

import "github.com/kithnet/kith/overlay/path"

// Deprecated: Use path.Destination.
type Target = path.Destination
