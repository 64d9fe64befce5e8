// Package config forwards to the configuration package from its former import path.
//
// Deprecated: use github.com/kithnet/kith/config.
package config

import "github.com/kithnet/kith/config"

// Aliases of the types that moved to github.com/kithnet/kith/config.
type (
	Announce       = config.Announce
	CNI            = config.CNI
	Config         = config.Config
	Error          = config.Error
	Family         = config.Family
	Gossip         = config.Gossip
	Health         = config.Health
	Implementation = config.Implementation
	Probe          = config.Probe
	Underlay       = config.Underlay
	WireGuard      = config.WireGuard
)

// Aliases of the constants that moved to github.com/kithnet/kith/config.
const (
	DefaultPath             = config.DefaultPath
	FamilyAuto              = config.FamilyAuto
	FamilyIPv4              = config.FamilyIPv4
	FamilyIPv6              = config.FamilyIPv6
	ImplementationAuto      = config.ImplementationAuto
	ImplementationKernel    = config.ImplementationKernel
	ImplementationUserspace = config.ImplementationUserspace
)

// Default calls [config.Default].
func Default() Config { return config.Default() }

// Load calls [config.Load].
func Load(path string) (Config, error) { return config.Load(path) }

// Parse calls [config.Parse].
func Parse(file string, data []byte) (Config, error) { return config.Parse(file, data) }
