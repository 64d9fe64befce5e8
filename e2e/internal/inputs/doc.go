// Package inputs tests that the agents follow a real API server, also a slow one, and that kith status fails when they
// do not. The fault test covers etcd restores and silent watches under traffic.
package inputs
