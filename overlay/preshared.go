package overlay

import (
	"fmt"
	"io"
)

// PresharedKey is a WireGuard preshared key, which two nodes mix into their handshakes on one device. The zero value
// means no key. It is redacted in logs and formatted output.
type PresharedKey [32]byte

const redactedPresharedKey = "(preshared key)"

// IsZero reports whether p is the zero value, which means no key.
func (p PresharedKey) IsZero() bool { return p == PresharedKey{} }

// Format implements [fmt.Formatter]. It prints a placeholder instead of the key for every verb, including %d and %x.
func (PresharedKey) Format(s fmt.State, _ rune) { io.WriteString(s, redactedPresharedKey) }

// MarshalText returns a placeholder, to keep the key out of JSON and structured logs.
func (PresharedKey) MarshalText() ([]byte, error) { return []byte(redactedPresharedKey), nil }
