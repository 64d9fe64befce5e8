// Package tcpend is the application at each end of the connections of package ends. It reads Commands and writes
// Reports, both as lines of JSON.
//
// The application sends no keepalives, and closes no connection before it exits. Either would tell the other end what
// the network under test has failed to tell it.
package tcpend

import "time"

// Port is the port on which every end listens.
const Port = 9300

// BacklogSize is the number of bytes that SendBacklog sends.
const BacklogSize = 100_000

// Pong is the reply to a ping.
const Pong = '!'

// Behavior is what one end does with a connection. Pings work with Reads and Writes.
type Behavior string

const (
	Reads       Behavior = "reads"
	Writes      Behavior = "writes"       // a byte every two seconds
	Floods      Behavior = "floods"       // keeps the send buffer full
	ReadsSlowly Behavior = "reads slowly" // 4 KB per second
	Waits       Behavior = "waits"        // reads nothing until Drain
)

// Verb is the type of a Command.
type Verb string

const (
	ReportReady Verb = "greet"       // reports Ready, with the index of the other end of eth0's veth pair
	Open        Verb = "open"        // retries until it has a connection; both ends report Opened
	Try         Verb = "try"         // reports Connects or Blocked after one attempt
	Ping        Verb = "ping"        // reports Replied once the other end of the connection has replied
	SendBacklog Verb = "ship"        // sends BacklogSize bytes, and reports Acknowledged once TCP has acknowledged them all
	Drain       Verb = "drain"       // reads 50 KB per second to the end, and reports Received and Ended
	Subscribe   Verb = "subscribe"   // like Open, but subscribes to the Redis channel Name; the message Pong reports Replied
	WatchLinks  Verb = "watch links" // reports LinkRemoved for each removed interface, with its index as the name
)

// Command is an instruction for one end.
type Command struct {
	Verb           Verb
	Name           string   // of the connection, and of the resulting Reports
	Address        string   // for Open, Subscribe and Try
	Client, Server Behavior // for Open
}

// Observation is the type of a Report.
type Observation string

const (
	Ready        Observation = "ready"
	Opened       Observation = "opened" // the detail is the other end's IP
	Ended        Observation = "ended"  // the detail is Closed, Reset, Aborted, or the text of another error
	Connects     Observation = "connects"
	Blocked      Observation = "blocked"
	Replied      Observation = "answered"
	Acknowledged Observation = "acknowledged"
	Received     Observation = "received" // the detail is the number of bytes
	LinkRemoved  Observation = "link removed"
)

// The usual details of Ended.
const Closed, Reset, Aborted = "closed", "reset", "aborted"

// Report is something that an end has seen.
type Report struct {
	Observation  Observation
	Name, Detail string
	At           time.Time
}
