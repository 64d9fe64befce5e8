// Package safeguards tests that the mistakes of tenants and administrators do not remove a running cluster's
// protection.
package safeguards
