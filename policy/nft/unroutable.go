package nft

import (
	"fmt"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// unroutableExprs returns the expressions of ruleset.Unroutable. An address of the node has no output interface either,
// so its type is checked too.
func unroutableExprs() []expr.Any {
	return []expr.Any{
		&expr.Fib{Register: firstRegister, FlagDADDR: true, ResultOIF: true}, compareExpr(ruleset.Equal, nativeEndian32(0)),
		&expr.Fib{Register: firstRegister, FlagDADDR: true, ResultADDRTYPE: true}, compareExpr(ruleset.NotEqual, nativeEndian32(unix.RTN_LOCAL)),
	}
}

// rejectsBeforeRouting reports whether the kernel allows a reject in the prerouting hook (Linux 5.9, commit
// f53b9b0bdc59). A dry run cannot show that, because the kernel checks a rule's hooks only when it commits.
func rejectsBeforeRouting() bool {
	var system unix.Utsname
	if unix.Uname(&system) != nil {
		return false
	}
	var major, minor int
	_, err := fmt.Sscanf(unix.ByteSliceToString(system.Release[:]), "%d.%d", &major, &minor)
	return err == nil && (major > 5 || major == 5 && minor >= 9)
}
