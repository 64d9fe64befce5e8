// Package walk is the former import path of package sim, which simulates a packet's path through a ruleset without a
// kernel. Every name forwards to package sim. Names that were added after the move are not available here.
//
// Deprecated: Use package sim.
package walk

import (
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/ruleset/sim"
)

// Paths is sim.Paths.
type Paths = sim.Paths

// Packet is sim.Packet.
type Packet = sim.Packet

// Ports is sim.Ports.
type Ports = sim.Ports

// Conn is sim.Conn.
type Conn = sim.Conn

// Result is sim.Result.
type Result = sim.Result

// Compile calls sim.Compile.
func Compile(c policy.Cluster) *Paths { return sim.Compile(c) }

// Input calls sim.Input.
func Input(c policy.Cluster, name string) compile.Input { return sim.Input(c, name) }

// Hook calls sim.Hook.
func Hook(r ruleset.Ruleset, hook string, p Packet) (Result, error) { return sim.Hook(r, hook, p) }
