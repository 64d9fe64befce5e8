package repocheck

import (
	"go/ast"
	"path"
	"slices"
	"strings"
	"testing"
)

const modulePrefix = "github.com/kithnet/kith/"

// packageRule specifies a product package's role and the packages that it may import.
type packageRule struct {
	// pure marks a package that uses no clock, sockets, processes, files or goroutines, directly or through imports.
	pure bool
	// controller marks a package that may use goroutines, a clock and a logger, but does I/O only through interfaces.
	controller bool
	// shared marks a helper package that any I/O package (an "edge") may import. If it follows the rules for
	// controllers, they may import it too.
	shared bool
	// edge marks an I/O package under cmd that must not import other I/O packages. Outside cmd, that rule applies by
	// default.
	edge bool
	// imports lists the product packages that the package may import. An entry that ends in /... includes its
	// subpackages. Every package may import internal/phrase and, unless it is pure, task.
	imports []string
	// exceptions lists the imports that this package may have although its role forbids them. Each needs a comment.
	exceptions []string
}

// packageRules has a rule for every product package.
var packageRules = map[string]packageRule{
	"examples/render-gitops":       {imports: []string{"internal/render"}},
	"identity":                     {pure: true, imports: []string{"internal/peerkeys"}},
	"identity/announce":            {imports: []string{"identity"}},
	"identity/kube":                {imports: []string{"identity", "internal/kube/apiwatch", "internal/kube/paging"}},
	"overlay":                      {pure: true, imports: []string{"internal/supernet", "overlay/claim"}},
	"overlay/claim":                {pure: true},
	"overlay/disk":                 {imports: []string{"internal/atomicfile", "overlay", "overlay/claim", "overlay/preshared"}},
	"overlay/engine":               {controller: true, imports: []string{"internal/supernet", "agentapi", "internal/problems", "overlay", "overlay/claim", "overlay/internal/pace", "overlay/path", "overlay/preshared", "overlay/rotation"}},
	"overlay/internal/pace":        {controller: true, shared: true},
	"overlay/gossip":               {imports: []string{"overlay", "overlay/claim"}},
	"overlay/kube":                 {imports: []string{"internal/kube/apiendpoints", "internal/kube/apiwatch", "internal/kube/paging", "overlay", "overlay/claim", "overlay/internal/pace"}},
	"overlay/path":                 {pure: true},
	"overlay/preshared":            {pure: true, imports: []string{"overlay", "overlay/claim"}},
	"overlay/rotation":             {pure: true, imports: []string{"overlay/claim"}},
	"overlay/probe":                {imports: []string{"internal/linux/checksum", "overlay/path"}},
	"overlay/wireguard":            {imports: []string{"internal/linux/netwalk", "internal/linux/linkwatch", "internal/linux/nldump", "overlay", "overlay/claim"}},
	"overlay/wireguard/userspace":  {imports: []string{"overlay"}},
	"policy":                       {pure: true, imports: []string{"identity"}},
	"policy/diff":                  {pure: true, imports: []string{"identity", "policy", "policy/flow", "policy/internal/podip"}},
	"policy/fqdn/dns":              {pure: true, imports: []string{"internal/linux/checksum", "policy"}},
	"policy/fqdn/tap":              {imports: []string{"internal/linux/nfnetlink", "internal/linux/nldump", "policy", "policy/fqdn/dns"}},
	"policy/enforce":               {controller: true, imports: []string{"agentapi", "cni", "identity", "internal/problems", "policy", "policy/compile", "policy/internal/fastpath", "policy/ruleset"}},
	"policy/internal/fastpath":     {pure: true, imports: []string{"policy/ruleset"}},
	"policy/internal/podip":        {pure: true, imports: []string{"policy"}},
	"policy/internal/transition":   {pure: true, imports: []string{"policy", "policy/ruleset"}},
	"policy/flow":                  {pure: true, imports: []string{"identity", "internal/names", "policy"}},
	"policy/flow/capture":          {imports: []string{"policy/flow", "internal/linux/nfnetlink", "policy/ruleset"}},
	"policy/flow/stream":           {imports: []string{"policy/flow"}},
	"policy/flow/observe":          {controller: true, imports: []string{"agentapi", "identity", "policy/egress", "policy/peercidrs", "internal/problems", "internal/supernet", "policy", "policy/compile", "policy/flow", "policy/internal/podip"}},
	"policy/selfcheck":             {controller: true, imports: []string{"agentapi", "identity", "internal/problems", "policy", "policy/compile", "policy/flow", "policy/ruleset"}},
	"policy/fqdn":                  {controller: true, imports: []string{"agentapi", "internal/problems", "policy", "policy/compile", "policy/conntrack", "policy/fqdn/dns", "policy/flow", "policy/ruleset"}},
	"policy/random":                {imports: []string{"identity", "policy"}},
	"policy/internal/datapathtest": {},                                                // has only tests
	"policy/internal/nfttest":      {imports: []string{"kithtest", "policy/ruleset"}}, // only tests may import it
	"policy/matrix":                {pure: true, imports: []string{"identity", "policy"}},
	"policy/suggest":               {pure: true, imports: []string{"identity", "policy/frontend", "policy/peercidrs", "internal/peerkeys", "policy/software", "internal/supernet", "policy", "policy/flow"}},
	"policy/why":                   {pure: true, imports: []string{"agentapi", "identity", "policy/frontend", "internal/names", "internal/peerkeys", "policy", "policy/compile", "policy/flow", "policy/why/guards"}},
	"policy/why/guards":            {pure: true, imports: []string{"policy/compile", "policy/ruleset"}},
	"policy/why/ruletrace":         {imports: []string{"agentapi", "cni", "identity", "policy", "policy/compile", "policy/why/guards", "policy/ruleset", "policy/sim"}},
	"policy/compile":               {pure: true, imports: []string{"identity", "policy/egress", "internal/supernet", "policy", "policy/compile/internal/base", "policy/compile/internal/rule", "policy/ruleset"}},
	"policy/compile/internal/base": {pure: true, imports: []string{"cni", "policy", "policy/compile/internal/rule", "policy/internal/fastpath", "policy/ruleset"}},
	"policy/compile/internal/rule": {pure: true, imports: []string{"policy/ruleset"}},
	"policy/nft":                   {imports: []string{"internal/linux/nfnetlink", "internal/linux/nldump", "policy/internal/transition", "policy/ruleset"}},
	"policy/ruleset":               {pure: true, imports: []string{"identity", "policy"}},
	"policy/sim":                   {pure: true, imports: []string{"identity", "policy", "policy/compile", "policy/ruleset"}},
	"policy/conntrack":             {pure: true},
	"policy/conntrack/limiter":     {controller: true, imports: []string{"agentapi", "cni", "internal/problems", "policy/compile", "policy/conntrack"}},
	"policy/conntrack/kernel":      {imports: []string{"internal/linux/nfnetlink", "internal/linux/nldump", "policy/conntrack"}},
	"events":                       {imports: []string{"agentapi", "internal/kube/apiwatch"}},
	"inventory":                    {imports: []string{"agentapi", "internal/linux/nldump"}},
	"kithtest":                     {shared: true, imports: []string{"internal/linux/nldump"}}, // only tests may import it
	"task":                         {},
	"cni":                          {pure: true},
	"cni/client":                   {imports: []string{"cni"}},
	"cni/conflist":                 {imports: []string{"agentapi", "cni", "internal/atomicfile", "internal/problems"}},
	"cni/firewall":                 {imports: []string{"agentapi", "internal/linux/netwalk", "internal/linux/nfnetlink", "internal/problems"}},
	"cni/ipam":                     {imports: []string{"cni", "internal/atomicfile"}},
	"cni/pending":                  {imports: []string{"cni", "internal/atomicfile"}},
	"cni/server":                   {imports: []string{"cni"}},
	"cni/repair":                   {controller: true, imports: []string{"agentapi", "cni", "internal/problems"}},
	"cni/veth":                     {imports: []string{"cni", "internal/linux/linkwatch", "internal/linux/nldump", "internal/linux/sockdiag"}},
	"agentapi":                     {pure: true},
	"internal/task/overlap":        {controller: true, shared: true},
	"internal/problems":            {pure: true, imports: []string{"agentapi"}},
	"internal/agentapi/client":     {imports: []string{"agentapi", "internal/agentapi/busy"}},
	"internal/agentapi/busy":       {shared: true},
	"cmd/kith":                     {imports: []string{"agentapi/...", "cli/connectivity", "cmd/kith/internal/...", "cli/manifest", "cli/ui", "config", "identity", "internal/kube/apiendpoints", "internal/config/configvalues", "internal/names", "internal/problems", "policy", "policy/diff", "policy/flow", "policy/flow/stream", "policy/suggest", "policy/matrix", "policy/why"}},
	"cli/connectivity":             {imports: []string{"agentapi", "internal/echo"}},
	"internal/echo":                {},
	"cmd/kith-echo":                {imports: []string{"internal/echo"}},
	"cli/ui":                       {imports: []string{"agentapi", "policy/flow", "policy/why"}},
	"cli/manifest":                 {imports: []string{"cli/internal/input", "cli/internal/kinds", "policy/lint", "cli/internal/podtemplate", "deploy", "identity", "identity/kube", "internal/kube/apiendpoints", "internal/config/configvalues", "policy/egress", "policy/frontend", "internal/names", "policy/nodefirewall", "internal/peerkeys", "policy/software", "overlay", "overlay/kube", "policy", "policy/flow", "policy/kube", "policy/suggest", "policy/matrix"}},
	"cmd/kith-agent":               {imports: []string{"agent", "agent/bootrules", "policy/flow/flowexport", "agent/host", "agent/installrecord", "cni/conflist", "config", "internal/nodetask"}},
	"config":                       {imports: []string{"internal/config/configvalues"}},
	"metrics":                      {imports: []string{"agentapi", "cni", "overlay/claim", "policy", "policy/compile", "policy/conntrack", "policy/ruleset"}},
	"cmd/kith-cni":                 {imports: []string{"cni", "cni/client", "cni/pending", "cni/bootload"}},
	"cmd/kith-wireguard":           {imports: []string{"overlay/wireguard", "overlay/wireguard/userspace", "config"}},
	"cli/internal/cluster":         {imports: []string{"agentapi", "cli/internal/input", "cli/internal/kinds", "cli/internal/output", "identity", "internal/kube/apiendpoints", "internal/kube/apiwatch", "internal/config/configvalues", "policy/frontend", "policy/history", "policy/nodefirewall", "policy", "policy/flow", "policy/flow/stream"}},
	"cli/connectivity/conntest":    {imports: []string{"agentapi", "cli/connectivity", "cli/internal/cluster", "cli/internal/interrupt", "cli/internal/kinds", "cli/internal/nodepaths", "cli/internal/output", "cli/whycmd", "policy/egress", "policy/nodefirewall", "policy/why"}},
	"cli/flows":                    {imports: []string{"cli/internal/cluster", "cli/internal/lookup", "cli/internal/output", "internal/names", "policy/flow", "policy/flow/stream"}},
	"cli/diffcmd":                  {imports: []string{"cli/internal/cluster", "cli/internal/input", "cli/internal/interrupt", "cli/internal/kinds", "policy/lint", "cli/lintcmd/lintreport", "cli/internal/output", "cli/manifest", "identity", "policy/egress", "policy/frontend", "policy/history", "internal/names", "policy/nodefirewall", "policy", "policy/diff", "policy/flow", "policy/kube", "policy/matrix"}},
	"cli/internal/input":           {imports: []string{"policy/flow"}},
	"cli/internal/interrupt":       {},
	"cli/keys":                     {imports: []string{"agentapi", "cli/internal/cluster"}},
	"policy/lint":                  {pure: true, imports: []string{"identity", "policy/frontend", "policy/peercidrs", "internal/peerkeys", "policy/software", "policy"}},
	"cli/lintcmd/lintreport":       {imports: []string{"policy/lint", "cli/internal/output"}},
	"cli/internal/lookup":          {imports: []string{"cli/internal/cluster", "internal/names", "internal/peerkeys", "policy/flow"}},
	"cli/internal/output":          {imports: []string{"policy/flow"}},
	"cli/matrixcmd":                {imports: []string{"cli/internal/cluster", "cli/internal/input", "cli/internal/kinds", "cli/internal/lookup", "cli/internal/output", "cli/manifest", "identity", "policy/frontend", "internal/names", "policy", "policy/matrix"}},
	"cli/status":                   {imports: []string{"agentapi", "cli/internal/cluster", "cli/internal/output", "config", "policy/nodefirewall", "internal/problems", "overlay", "overlay/kube", "policy"}},
	"cli/suggestcmd":               {imports: []string{"agentapi", "cli/internal/cluster", "cli/internal/kinds", "cli/internal/lookup", "cli/internal/output", "cli/internal/podtemplate", "cli/manifest", "identity", "internal/names", "policy/nodefirewall", "internal/peerkeys", "policy/software", "overlay/kube", "policy", "policy/flow", "policy/suggest", "policy/matrix", "policy/why"}},
	"cli/internal/podtemplate":     {imports: []string{"identity", "policy/suggest"}},
	"cli/sysdump":                  {imports: []string{"agentapi", "internal/agentapi/client", "cli/internal/cluster", "cli/internal/kinds", "cli/internal/output", "cli/status", "policy/flow", "policy/flow/stream"}},
	"cli/whycmd":                   {imports: []string{"agentapi", "internal/agentapi/client", "cli/internal/cluster", "cli/suggestcmd", "cli/manifest", "identity", "internal/agentapi/busy", "internal/peerkeys", "policy/software", "overlay", "policy", "policy/flow", "policy/flow/stream", "policy/why"}},
	"cli/trial":                    {imports: []string{"agentapi", "cli/internal/cluster", "cli/internal/interrupt", "policy/lint", "cli/lintcmd/lintreport", "cli/internal/output", "cli/manifest", "identity", "internal/config/configvalues", "policy/nodefirewall", "overlay", "policy", "policy/flow", "policy/kube"}},
	"cli/ui/uibackend":             {imports: []string{"cli/internal/cluster", "cli/flows", "cli/diffcmd", "cli/internal/output", "cli/status", "cli/suggestcmd", "cli/whycmd", "cli/manifest", "cli/ui", "policy/history", "policy", "policy/flow", "policy/suggest", "policy/why"}},
	"policy/why/hosttrace":         {imports: []string{"agentapi", "internal/linux/netwalk", "cni", "internal/linux/nldump", "policy", "policy/compile", "policy/flow", "policy/ruleset", "policy/sim"}},
	"overlay/internal/fakeclaims":  {imports: []string{"overlay", "overlay/claim"}},
	"internal/kube/apiendpoints":   {shared: true},
	"internal/atomicfile":          {shared: true},
	"cni/bootload":                 {shared: true, imports: []string{"internal/atomicfile"}},
	"internal/linux/linkwatch":     {shared: true},
	"internal/linux/checksum":      {pure: true},
	"internal/supernet":            {pure: true},
	"policy/software":              {pure: true},
	"internal/peerkeys":            {pure: true},
	"internal/kube/paging":         {shared: true},
	"internal/linux/nfnetlink":     {shared: true, imports: []string{"internal/linux/nldump"}},
	"internal/nodetask":            {pure: true, imports: []string{"agentapi"}},
	"policy/egress":                {pure: true, imports: []string{"identity", "policy/conditions", "internal/supernet"}},
	"policy/nodefirewall":          {pure: true, imports: []string{"agentapi", "identity", "policy/conditions", "overlay", "policy", "policy/flow", "policy/ruleset", "policy/sim"}},
	"internal/names":               {pure: true},
	"policy/history":               {pure: true, imports: []string{"policy/peercidrs"}},
	"policy/peercidrs":             {pure: true},
	"agent/host":                   {imports: []string{"agentapi", "agent/firewallcheck", "internal/problems", "policy/compile", "agent/bootrules", "agent/hostport", "agent/installrecord", "cni/bootload", "internal/linux/netwalk", "cni", "cni/conflist", "config", "internal/atomicfile", "internal/linux/nldump", "internal/nodetask", "overlay", "overlay/wireguard", "policy/fqdn", "policy/nft"}},
	"cli/nodepod":                  {imports: []string{"internal/echo", "cli/internal/cluster", "cli/internal/output", "cli/manifest", "identity", "internal/nodetask", "overlay/kube", "policy"}},
	"cli/preflight":                {imports: []string{"agentapi", "cli/internal/cluster", "cli/nodepod", "cli/internal/output", "config", "internal/nodetask", "internal/problems", "overlay", "overlay/kube"}},
	"cli/install":                  {imports: []string{"agentapi", "cli/internal/cluster", "cli/internal/kinds", "cli/internal/nodepaths", "cli/nodepod", "cli/internal/output", "cli/status", "config", "deploy", "internal/config/configvalues", "internal/nodetask", "internal/problems", "overlay", "overlay/claim"}},
	"cli/lintcmd/repository":       {imports: []string{"cli/internal/input", "policy/lint", "cli/manifest", "internal/render", "policy"}},
	"cli/internal/nodepaths":       {imports: []string{"internal/echo", "cli/internal/cluster", "overlay"}},
	"cli/migrate":                  {imports: []string{"agentapi", "cli/internal/cluster", "cli/install", "cli/nodepod", "cli/internal/output", "cli/preflight", "cli/status", "internal/nodetask", "internal/problems", "overlay/kube"}},
	"cli/convert":                  {imports: []string{"cli/suggestcmd", "cli/manifest", "identity", "internal/peerkeys", "policy"}},

	"agent":                             {imports: []string{"agentapi", "cmd/kith-agent/internal/...", "cni/...", "config", "deploy", "events", "identity/...", "internal/...", "policy/nodefirewall", "internal/problems", "inventory", "metrics", "overlay/...", "policy/..."}},
	"internal/kube/apiwatch":            {shared: true, imports: []string{"internal/kube/paging"}},
	"internal/kube/crdwatch":            {shared: true, imports: []string{"internal/kube/apiwatch"}},
	"policy/conditions":                 {pure: true},
	"policy/conditions/writer":          {controller: true, shared: true, imports: []string{"policy/conditions"}},
	"policy/conditions/exchange":        {imports: []string{"agentapi", "policy/conditions", "internal/peermessage", "internal/problems"}},
	"agent/bootrules":                   {imports: []string{"agentapi", "internal/atomicfile", "cni/bootload", "internal/linux/linkwatch", "internal/linux/nldump", "internal/problems", "overlay", "policy/compile", "policy/nft", "policy/ruleset"}},
	"agent/podrange":                    {imports: []string{"agentapi", "config", "internal/linux/linkwatch", "internal/linux/nldump", "internal/phrase", "internal/problems", "internal/linux/sockdiag", "internal/supernet", "overlay"}},
	"agent/staterecovery":               {imports: []string{"agentapi", "cni", "cni/ipam", "cni/veth", "internal/atomicfile", "internal/problems", "overlay/disk", "overlay/wireguard"}},
	"agent/widening":                    {pure: true, imports: []string{"policy/nodefirewall", "policy/egress"}},
	"internal/config/configvalues":      {pure: true},
	"agent/installrecord":               {imports: []string{"config", "internal/atomicfile", "internal/config/configvalues"}},
	"policy/flow/denialevents":          {imports: []string{"cni", "internal/kube/apiwatch", "policy/flow"}},
	"policy/egress/controller":          {controller: true, imports: []string{"agentapi", "policy/conditions", "policy/conditions/writer", "policy/egress", "internal/problems", "internal/supernet", "overlay", "overlay/path"}},
	"policy/nodefirewall/firewalltest":  {imports: []string{"policy/nodefirewall", "kithtest"}},
	"policy/nodefirewall/controller":    {controller: true, imports: []string{"agentapi", "policy/nodefirewall", "identity", "policy/conditions", "policy/conditions/writer", "internal/task/overlap", "internal/problems", "overlay", "policy/flow", "policy/ruleset"}},
	"policy/nodefirewall/kube":          {imports: []string{"policy/nodefirewall", "internal/kube/apiwatch", "internal/kube/crdwatch"}},
	"policy/flow/flowexport":            {imports: []string{"agentapi", "internal/problems", "policy/flow"}},
	"policy/flow/podsocket":             {imports: []string{"cni", "internal/linux/sockdiag", "policy/flow"}},
	"policy/flow/servicenames":          {imports: []string{"internal/kube/apiwatch", "internal/kube/paging"}},
	"agent/neighborproxy":               {edge: true, imports: []string{"cni", "internal/linux/checksum"}},
	"agent/statuslease":                 {edge: true, imports: []string{"agentapi", "internal/kube/apiwatch"}},
	"agent/hostport":                    {edge: true, imports: []string{"agent/localpod", "internal/linux/netwalk"}},
	"agent/localpod":                    {pure: true, imports: []string{"agentapi", "cni", "internal/problems"}},
	"agent/localpod/kube":               {edge: true, imports: []string{"agent/localpod", "cni", "internal/kube/apiwatch"}},
	"internal/phrase":                   {pure: true},
	"internal/render":                   {shared: true},
	"internal/linux/nldump":             {shared: true},
	"internal/linux/sockdiag":           {shared: true, imports: []string{"internal/linux/nfnetlink"}},
	"internal/linux/tcpprobe":           {shared: true, imports: []string{"internal/linux/checksum"}},
	"internal/peermessage":              {pure: true},
	"cli/internal/kinds":                {pure: true},
	"internal/kithtest/testsyscall":     {}, // only tests may import it
	"internal/kithtest/reversepathtest": {}, // only tests may import it
	"internal/kithtest/testscale":       {}, // only tests may import it
	"policy/egress/kube":                {imports: []string{"internal/kube/apiwatch", "internal/kube/crdwatch", "policy/egress", "policy"}},

	"internal/linux/netwalk": {shared: true, imports: []string{"agentapi", "internal/linux/nfnetlink", "internal/linux/nldump", "internal/supernet"}},
	"agent/firewallcheck":    {imports: []string{"agentapi", "internal/linux/netwalk", "cni", "policy/egress", "internal/linux/nldump", "internal/problems", "internal/linux/sockdiag", "internal/supernet", "overlay", "policy", "policy/compile"}},

	"policy/reset":            {pure: true, imports: []string{"identity", "internal/supernet", "policy", "policy/conntrack"}},
	"policy/reset/controller": {controller: true, imports: []string{"cni", "identity", "internal/peermessage", "policy/reset", "internal/supernet", "policy", "policy/compile", "policy/conntrack", "policy/ruleset", "policy/sim"}},
	"policy/reset/kernel":     {imports: []string{"cni", "internal/linux/netwalk", "policy/reset", "internal/linux/sockdiag", "internal/supernet", "internal/linux/tcpprobe", "overlay", "policy/compile"}},

	// The firewall's table uses the nftables and NFLOG clients of the policy table.
	"policy/nodefirewall/kernel": {imports: []string{"agentapi", "policy/nodefirewall", "internal/linux/sockdiag", "internal/linux/tcpprobe", "policy/flow", "policy/ruleset"}, exceptions: []string{"policy/flow/capture", "policy/nft"}},
	// The recorder implements observe.Sink, and uses its types.
	"policy/history/recorder": {imports: []string{"agentapi", "identity", "internal/kube/apiwatch", "policy/history", "policy/peercidrs", "internal/peermessage", "internal/problems", "policy", "policy/flow"}, exceptions: []string{"policy/flow/observe"}},
	// The store implements an interface of the recorder, and uses its types.
	"policy/history/kube": {imports: []string{"policy/history"}, exceptions: []string{"policy/history/recorder"}},
	// The simulator is a program, so it wires packages together as cmd does.
	"policy/history/simulate": {imports: []string{"identity", "policy/history", "internal/peermessage", "policy", "policy/flow"}, exceptions: []string{"policy/history/...", "policy/flow/observe"}},
	"policy/kube":             {imports: []string{"agentapi", "identity", "internal/kube/apiendpoints", "internal/kube/apiwatch", "policy/conditions", "policy/conditions/writer", "internal/kube/crdwatch", "policy/egress", "internal/task/overlap", "internal/kube/paging", "internal/peerkeys", "internal/problems", "policy"}},

	// This package belongs to policy, but the CLI's lint uses it too, and cannot import a package under policy/internal.
	"policy/frontend": {pure: true, imports: []string{"identity", "policy/peercidrs", "policy"}, exceptions: []string{"policy"}},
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

func TestImportsFollowPackageRules(t *testing.T) {
	for _, f := range productFiles(t) {
		r, known := packageRules[f.dir]
		if !known {
			t.Errorf("%s: package %s has no rule: add it to packageRules in architecture_test.go", f.name, f.dir)
			continue
		}
		for _, imported := range f.imports() {
			relative, inModule := strings.CutPrefix(imported, modulePrefix)
			switch {
			case inModule && !importAllowed(relative, slices.Concat(r.imports, r.exceptions, []string{"internal/phrase", "task"})):
				t.Errorf("%s: %s may not import %s", f.name, f.dir, relative)
			case strings.HasPrefix(imported, "github.com/spf13/") && f.dir != "cmd/kith":
				t.Errorf("%s: commands and flags belong in cmd/kith; %s takes options and writers", f.name, f.dir)
			case r.pure && inModule && !packageRules[relative].pure:
				t.Errorf("%s: %s is pure, %s is not", f.name, f.dir, relative)
			case r.pure && !inModule && matchesImportList(imported, impureImports):
				t.Errorf("%s: %s is pure and may not import %s", f.name, f.dir, imported)
			}
		}
	}
}

// importAllowed reports whether pkg matches an entry of a packageRule's imports.
func importAllowed(pkg string, list []string) bool {
	return slices.ContainsFunc(list, func(entry string) bool {
		below, all := strings.CutSuffix(entry, "/...")
		return pkg == below || all && strings.HasPrefix(pkg, below+"/")
	})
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
		if !packageRules[f.dir].pure {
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

// TestControllersImportNoIOPackages checks that a controller imports only pure packages and package task. It must
// declare interfaces for all I/O.
func TestControllersImportNoIOPackages(t *testing.T) {
	for _, f := range productFiles(t) {
		if !packageRules[f.dir].controller {
			continue
		}
		for _, imported := range f.imports() {
			relative, inModule := strings.CutPrefix(imported, modulePrefix)
			switch {
			case inModule && relative != "task" && !packageRules[relative].pure && !(packageRules[relative].controller && packageRules[relative].shared):
				t.Errorf("%s: %s is a controller and may not import %s: declare an interface of what it needs", f.name, f.dir, relative)
			case imported == "net" || !inModule && matchesImportList(imported, impureImports) && !matchesImportList(imported, controllerAllowedImports):
				t.Errorf("%s: %s is a controller and may not import %s", f.name, f.dir, imported)
			}
		}
	}
}

// TestIOPackagesDoNotImportEachOther checks that I/O packages (edges) are wired together only in cmd. They may import
// shared helpers, and package task, which does no I/O.
func TestIOPackagesDoNotImportEachOther(t *testing.T) {
	for dir, r := range packageRules {
		if r.pure || r.controller || strings.HasPrefix(dir, "cmd/") && !r.edge {
			continue
		}
		for _, imported := range r.imports {
			if !packageRules[imported].pure && !packageRules[imported].shared {
				t.Errorf("%s may import %s, an edge: only cmd joins edges", dir, imported)
			}
		}
	}
}

func TestEveryPackageWithRuleExistsAndIsInArchitectureDoc(t *testing.T) {
	drawing := pageSection(t, "ARCHITECTURE.md", "Packages")
	seen := map[string]bool{}
	for _, f := range productFiles(t) {
		seen[f.dir] = true
	}
	for dir := range packageRules {
		if !seen[dir] {
			t.Errorf("%s is in packageRules but does not exist", dir)
		}
		// A program is listed as cmd/NAME, and a feature as internal/NAME. A single package under internal is a helper.
		parts := strings.Split(dir, "/")
		home := parts[0]
		if home == "cmd" || home == "internal" && len(parts) > 2 {
			home += "/" + parts[1]
		}
		if home != "internal" && !strings.Contains(drawing, "`"+home+"`") {
			t.Errorf("ARCHITECTURE.md does not list %s, the home of %s", home, dir)
		}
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
