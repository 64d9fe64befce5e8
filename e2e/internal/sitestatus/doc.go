// Package sitestatus tests that kith status names the cause of a fault on nodes that pods/exec cannot reach.
package sitestatus
