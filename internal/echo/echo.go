// Package echo is the server and the client that run in the pods of `kith test`. The server responds with its own name
// and the client address that it sees.
//
// Input: a JSON list of [Request] values on the client's standard input. Output: one line of JSON per [Reply], as
// soon as it is known.
//
// Invariants:
//   - A connection carries at most maxBytes of payload in each direction.
//   - An abandoned client exits after a few minutes.
//   - The package imports only the standard library, to keep the binary small.
//
// Out of scope: deciding whether a reply is the expected one.
package echo

import (
	"fmt"
	"time"
)

// The ports on which the server listens, for both TCP and UDP.
const (
	Port      = 8080
	OtherPort = 8081
)

// maxBytes is the maximum payload of one connection in each direction.
const maxBytes = 256 << 20

// blockedAfter is how long a server must fail to respond before a connection counts as blocked.
const blockedAfter = 2 * time.Second

// Kind is the type of a request.
type Kind string

// The kinds of requests.
const (
	// ExpectResponse retries until the server responds.
	ExpectResponse Kind = "ask"
	// Connect opens a connection to an arbitrary server, and sends no data.
	Connect Kind = "connect"
	// ExpectBlocked retries until the server stops responding.
	ExpectBlocked Kind = "deny"
	// HoldOpen keeps a connection open until the client exits, and sends a reply whenever the connection stalls or
	// recovers.
	HoldOpen Kind = "hold"
	// MeasureThroughput counts the bytes that the server can send in one second.
	MeasureThroughput Kind = "measure"
)

// Request makes the client test one connection.
type Request struct {
	Kind Kind `json:"kind"`
	// Network is tcp or udp.
	Network string `json:"network"`
	// Address is the server's HOST:PORT.
	Address string `json:"address"`
	// Bytes is the size of an additional payload that is sent in each direction. It applies only to TCP.
	Bytes int64 `json:"bytes,omitempty"`
	// Timeout is how long the client keeps retrying.
	Timeout time.Duration `json:"within"`
	// Once makes the client try only once, for up to Timeout.
	Once bool `json:"once,omitempty"`
}

func (req Request) String() string {
	text := fmt.Sprintf("%s %s %s", req.Kind, req.Network, req.Address)
	if req.Bytes > 0 {
		text += fmt.Sprintf(" with %d bytes", req.Bytes)
	}
	return text
}

// Reply is the result of a request.
type Reply struct {
	// Index is the position of the request in the input list.
	Index int `json:"question"`
	// Server is the name of the pod that responded. ClientAddress is the client's address and port, as seen by that
	// pod.
	Server        string `json:"server,omitempty"`
	ClientAddress string `json:"saw,omitempty"`
	// Unresponsive is true if the server does not respond, or has stopped responding.
	Unresponsive bool `json:"silent,omitempty"`
	// Refused is true if the server refused the last connection attempt.
	Refused bool `json:"refused,omitempty"`
	// Bytes is the number of bytes that a MeasureThroughput request received during Duration.
	Bytes    int64         `json:"bytes,omitempty"`
	Duration time.Duration `json:"took,omitempty"`
	Error    string        `json:"error,omitempty"`
}
