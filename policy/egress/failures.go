package egress

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"
)

// Failure is why a gateway cannot deliver an object's traffic, although it has the object's address.
type Failure string

// The failures of a gateway.
const (
	ProbeFailed Failure = "probe" // in some IP family, no probe target accepts a connection
	Misrouted   Failure = "route" // see Rules.MisroutedDestinations
)

func (f Failure) describe(gateway string) string {
	if f == Misrouted {
		return fmt.Sprintf("gateway %s has a routing rule for the source IP, which forwarded packets cannot follow", gateway)
	}
	return fmt.Sprintf("gateway %s reaches none of spec.probeTargets in an IP family", gateway)
}

// Failures is the value of a gateway's annotation. Each entry has a hash of an object's name and a Failure, so that the
// entries of maxObjects fit.
type Failures string

func failureKey(o EgressGateway) string {
	sum := sha256.Sum256([]byte(o.Name))
	return hex.EncodeToString(sum[:6]) + "="
}

// With returns f with an entry for an object.
func (f Failures) With(o EgressGateway, failure Failure) Failures {
	return Failures(strings.TrimPrefix(string(f)+","+failureKey(o)+string(failure), ","))
}

// Without returns f without the entries that have the given failure.
func (f Failures) Without(failure Failure) Failures {
	differs := func(entry string) bool { return !strings.HasSuffix(entry, "="+string(failure)) }
	return Failures(strings.Join(filter(strings.Split(string(f), ","), differs), ","))
}

// Of returns the failure of an object, or "".
func (f Failures) Of(o EgressGateway) Failure {
	if f == "" {
		return ""
	}
	_, rest, _ := strings.Cut(string(f), failureKey(o))
	failure, _, _ := strings.Cut(rest, ",")
	return Failure(failure)
}

// ProbeInterval is the time between two calls of ProbeState.Observe, and the timeout of a probe.
const ProbeInterval = 2 * time.Second

// probesUntilChange is the number of consecutive probes after which a gateway fails or recovers.
const probesUntilChange = 3

// ProbeState derives from a gateway's probes whether its uplink has failed.
type ProbeState struct {
	Failed              bool
	contradictingProbes int // consecutive probes that contradict Failed
}

// Observe updates Failed with the result of a probe.
func (s *ProbeState) Observe(err error) {
	if s.contradictingProbes++; s.Failed == (err != nil) {
		s.contradictingProbes = 0
	} else if s.contradictingProbes == probesUntilChange {
		*s = ProbeState{Failed: err != nil}
	}
}
