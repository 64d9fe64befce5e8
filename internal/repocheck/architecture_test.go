package repocheck

import (
	"go/ast"
	"path"
	"slices"
	"strings"
	"testing"
)

const modulePrefix = "github.com/kithnet/kith/"

// role limits what a product package may do and import. ARCHITECTURE.md describes the roles.
type role string

const (
	// pure uses no clock, sockets, processes, files or goroutines, directly or through imports.
	pure role = "pure"
	// controller may use goroutines, a clock and a logger, but does I/O only through interfaces.
	controller role = "a controller"
	// controllerHelper follows the rules for controllers, so they may import it, as may edges.
	controllerHelper role = "a helper of controllers"
	// edge does I/O, and imports no other edge.
	edge role = "an edge"
	// edgeHelper does I/O for edges.
	edgeHelper role = "a helper of edges"
	// wiring joins packages of any role.
	wiring role = "wiring"
)

// packagesByRole lists the packages whose role differs from the default of roleOf.
var packagesByRole = map[role][]string{
	pure: {
		"agent/localpod", "agent/widening",
		"cli/internal/kinds",
		"policy", "policy/compile", "policy/compile/compiletest", "policy/compile/internal/base",
		"policy/compile/internal/rule", "policy/conditions",
		"policy/conntrack", "policy/diff", "policy/egress", "policy/flow", "policy/fqdn/dns", "policy/frontend",
		"policy/history", "policy/internal/fastpath", "policy/internal/podip", "policy/internal/transition",
		"policy/labelindex", "policy/lint", "policy/matrix", "policy/nodefirewall", "policy/peercidrs", "policy/reset", "policy/ruleset",
		"policy/sim", "policy/software", "policy/suggest", "policy/why", "policy/why/guards",
		"overlay", "overlay/claim", "overlay/path", "overlay/preshared", "overlay/rotation",
		"cni",
		"identity",
		"internal/agentapi", "internal/config/configvalues", "internal/linux/checksum", "internal/names",
		"internal/nodetask", "internal/reservedkeys", "internal/peermessage", "internal/phrase", "internal/podlabels",
		"internal/problems", "internal/supernet",
	},
	controller: {
		"policy/conntrack/limiter", "policy/egress/controller", "policy/enforce", "policy/flow/observe", "policy/fqdn",
		"policy/nodefirewall/controller", "policy/reset/controller", "policy/selfcheck",
		"overlay/engine",
		"cni/repair",
	},
	controllerHelper: {"internal/task", "internal/task/overlap", "overlay/internal/pace", "policy/conditions/writer"},
	edge:             {"agent/events", "agent/firewallcheck", "agent/hostport", "agent/localpod/kube", "agent/metrics", "agent/neighborproxy", "agent/statuslease", "agent/sysdump"},
	edgeHelper: {
		"cni/bootload",
		"internal/agentapi/busy", "internal/agentapi/client", "internal/agentapi/respond",
		"internal/atomicfile", "internal/kithtest", "internal/kube/apiendpoints",
		"internal/kube/apiwatch", "internal/kube/crdwatch", "internal/kube/paging", "internal/linux/linkwatch",
		"internal/linux/netwalk", "internal/linux/nfnetlink", "internal/linux/nldump", "internal/linux/sockdiag",
		"internal/linux/tcpprobe", "internal/render",
	},
	wiring: {"cni/conflist/conflisttest", "cni/plugin", "overlay/wireguard/daemon", "policy/history/simulate", "policy/why/hosttrace"},
}

// roleOf returns a package's role. By default, the top two levels are wiring, and the other packages are edges.
func roleOf(dir string) role {
	for r, dirs := range packagesByRole {
		if slices.Contains(dirs, dir) {
			return r
		}
	}
	if levelOf(dir) >= levelOf("agent") {
		return wiring
	}
	return edge
}

// importableRoles lists the roles of the packages that a package of each role may import. Wiring may import any.
var importableRoles = map[role][]role{
	pure:             {pure},
	controller:       {pure, controllerHelper},
	controllerHelper: {pure, controllerHelper},
	edge:             {pure, controllerHelper, edgeHelper},
	edgeHelper:       {pure, controllerHelper, edgeHelper},
}

// roleExceptions lists the imports that a package may have although its role forbids them.
var roleExceptions = map[string][]string{
	// The firewall's table uses the nftables and NFLOG clients of the policy table.
	"policy/nodefirewall/kernel": {"policy/flow/capture", "policy/nft"},
	// The recorder implements observe.Sink, and uses its types.
	"policy/history/recorder": {"policy/flow/observe"},
	// The store implements an interface of the recorder, and uses its types.
	"policy/history/kube": {"policy/history/recorder"},
}

// impureImports lists the imports that a pure package must not have. An entry that ends in / includes its subpackages.
var impureImports = []string{
	"os", "os/exec", "os/signal", "net/http", "net/rpc", "syscall", "runtime", "log", "log/slog", "math/rand", "math/rand/v2",
	"sync", "sync/atomic", "golang.org/x/sync/", "golang.org/x/sys/", "k8s.io/client-go/", "k8s.io/api/", "sigs.k8s.io/",
	"github.com/vishvananda/", "github.com/google/nftables/", "github.com/mdlayher/", "github.com/hashicorp/", "golang.zx2c4.com/",
	"github.com/containernetworking/plugins/",
}

// controllerAllowedImports lists the entries of impureImports that a controller may import.
var controllerAllowedImports = []string{"log/slog", "sync", "sync/atomic", "golang.org/x/sync/"}

// identifiersAllowedInPure restricts how a pure package may use net and time, which also provide sockets and the clock:
// it may use only the listed identifiers.
var identifiersAllowedInPure = map[string][]string{
	"net":  {"IP", "IPNet", "IPMask", "CIDRMask", "HardwareAddr", "ParseMAC", "IPv4len", "IPv6len"},
	"time": {"Time", "Duration", "Nanosecond", "Microsecond", "Millisecond", "Second", "Minute", "Hour", "RFC3339", "RFC3339Nano", "Unix", "UnixMilli", "Date", "UTC", "Month", "Parse"},
}

func TestImportsFollowRoles(t *testing.T) {
	for _, f := range productFiles(t) {
		r := roleOf(f.dir)
		for _, imported := range f.imports() {
			dir, inModule := strings.CutPrefix(imported, modulePrefix)
			switch {
			case !inModule && !mayImportLibrary(r, imported):
				t.Errorf("%s: %s is %s and may not import %s", f.name, f.dir, r, imported)
			case strings.HasPrefix(imported, "github.com/spf13/") && f.dir != "cli":
				t.Errorf("%s: commands and flags belong in cli; %s takes options and writers", f.name, f.dir)
			case !inModule || r == wiring || slices.Contains(roleExceptions[f.dir], dir):
			case !slices.Contains(importableRoles[r], roleOf(dir)):
				t.Errorf("%s: %s is %s and may not import %s, which is %s: declare an interface, or correct packagesByRole", f.name, f.dir, r, dir, roleOf(dir))
			}
		}
	}
}

func mayImportLibrary(r role, imported string) bool {
	isImpure := matchesImportList(imported, impureImports)
	switch r {
	case pure:
		return !isImpure
	case controller, controllerHelper:
		return imported != "net" && (!isImpure || matchesImportList(imported, controllerAllowedImports))
	}
	return true
}

func TestEveryPackageWithARoleExists(t *testing.T) {
	files := productFiles(t)
	for r, dirs := range packagesByRole {
		for _, dir := range dirs {
			if !slices.ContainsFunc(files, func(f *goFile) bool { return f.dir == dir }) {
				t.Errorf("%s is listed as %s, but does not exist", dir, r)
			}
		}
	}
}

func matchesImportList(pkg string, list []string) bool {
	return slices.ContainsFunc(list, func(entry string) bool {
		return pkg == strings.TrimSuffix(entry, "/") || strings.HasSuffix(entry, "/") && strings.HasPrefix(pkg, entry)
	})
}

// TestClaimPackageImportsOnlyStandardLibrary keeps overlay/claim, which authenticates nodes, small enough to audit on
// its own.
func TestClaimPackageImportsOnlyStandardLibrary(t *testing.T) {
	for _, f := range productFiles(t) {
		if f.dir != "overlay/claim" {
			continue
		}
		for _, imported := range f.imports() {
			if first, _, _ := strings.Cut(imported, "/"); strings.Contains(first, ".") {
				t.Errorf("%s: %s may import only the standard library, not %s", f.name, f.dir, imported)
			}
		}
	}
}

func TestPurePackagesUseNoGoroutinesClockOrSockets(t *testing.T) {
	for _, f := range productFiles(t) {
		if roleOf(f.dir) != pure {
			continue
		}
		ast.Inspect(f.syntax, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GoStmt:
				t.Errorf("%s: %s is pure and may not start goroutines", f.position(n), f.dir)
			case *ast.SelectorExpr:
				pkg, isPackage := n.X.(*ast.Ident)
				if !isPackage || pkg.Obj != nil || !slices.Contains(f.imports(), pkg.Name) {
					return true
				}
				if names, limited := identifiersAllowedInPure[pkg.Name]; limited && !slices.Contains(names, n.Sel.Name) {
					t.Errorf("%s: %s is pure and may not use %s.%s", f.position(n), f.dir, pkg.Name, n.Sel.Name)
				}
			}
			return true
		})
	}
}

func TestPackageNamesAreSpecificAndMatchDirectories(t *testing.T) {
	for _, f := range goFiles(t) {
		for _, bad := range []string{"pkg", "util", "utils", "common", "helpers", "misc"} {
			if slices.Contains(strings.Split(f.dir, "/"), bad) {
				t.Errorf("%s: the package name %s is too generic", f.name, bad)
			}
		}
		if name := f.syntax.Name.Name; !f.isTest && f.dir != "deploy/test" && name != "main" && name != path.Base(f.dir) {
			t.Errorf("%s: package %s is in directory %s", f.name, name, f.dir)
		}
	}
}
