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
	"examples/render-gitops":          {imports: []string{"internal/render"}},
	"identity":                        {pure: true, imports: []string{"internal/peerkeys"}},
	"identity/announce":               {imports: []string{"identity"}},
	"identity/kube":                   {imports: []string{"identity", "internal/apiwatch", "internal/paging"}},
	"overlay":                         {pure: true, imports: []string{"internal/supernet", "overlay/claim"}},
	"overlay/claim":                   {pure: true},
	"overlay/disk":                    {imports: []string{"internal/atomicfile", "overlay", "overlay/claim", "overlay/preshared"}},
	"overlay/engine":                  {controller: true, imports: []string{"internal/supernet", "agentapi", "internal/problems", "overlay", "overlay/claim", "overlay/internal/pace", "overlay/path", "overlay/preshared", "overlay/rotation"}},
	"overlay/internal/pace":           {controller: true, shared: true},
	"overlay/gossip":                  {imports: []string{"overlay", "overlay/claim"}},
	"overlay/kube":                    {imports: []string{"internal/apiendpoints", "internal/apiwatch", "internal/paging", "overlay", "overlay/claim", "overlay/internal/pace"}},
	"overlay/path":                    {pure: true},
	"overlay/preshared":               {pure: true, imports: []string{"overlay", "overlay/claim"}},
	"overlay/rotation":                {pure: true, imports: []string{"overlay/claim"}},
	"overlay/probe":                   {imports: []string{"internal/checksum", "overlay/path"}},
	"overlay/wireguard":               {imports: []string{"internal/hostnet/netwalk", "internal/linkwatch", "internal/nldump", "overlay", "overlay/claim"}},
	"overlay/wireguard/userspace":     {imports: []string{"overlay"}},
	"policy":                          {pure: true, imports: []string{"identity"}},
	"policy/diff":                     {pure: true, imports: []string{"identity", "policy", "policy/flow", "policy/internal/podip"}},
	"policy/dns":                      {pure: true, imports: []string{"internal/checksum", "policy"}},
	"policy/dns/tap":                  {imports: []string{"internal/nfnetlink", "internal/nldump", "policy", "policy/dns"}},
	"policy/enforce":                  {controller: true, imports: []string{"agentapi", "cni", "identity", "internal/problems", "policy", "policy/compile", "policy/internal/fastpath", "policy/ruleset"}},
	"policy/internal/fastpath":        {pure: true, imports: []string{"policy/ruleset"}},
	"policy/internal/podip":           {pure: true, imports: []string{"policy"}},
	"policy/internal/transition":      {pure: true, imports: []string{"policy", "policy/ruleset"}},
	"policy/flow":                     {pure: true, imports: []string{"identity", "internal/names", "policy"}},
	"policy/flow/hear":                {imports: []string{"policy/flow", "internal/nfnetlink", "policy/ruleset"}},
	"policy/flow/stream":              {imports: []string{"policy/flow"}},
	"policy/observe":                  {controller: true, imports: []string{"agentapi", "identity", "internal/egress", "internal/peercidrs", "internal/problems", "internal/supernet", "policy", "policy/compile", "policy/flow", "policy/internal/podip"}},
	"policy/selfcheck":                {controller: true, imports: []string{"agentapi", "identity", "internal/problems", "policy", "policy/compile", "policy/flow", "policy/ruleset"}},
	"policy/fqdn":                     {controller: true, imports: []string{"agentapi", "internal/problems", "policy", "policy/compile", "policy/conntrack", "policy/dns", "policy/flow", "policy/ruleset"}},
	"policy/random":                   {imports: []string{"identity", "policy"}},
	"policy/internal/datapathtest":    {},                                                // has only tests
	"policy/internal/nfttest":         {imports: []string{"kithtest", "policy/ruleset"}}, // only tests may import it
	"policy/matrix":                   {pure: true, imports: []string{"identity", "policy"}},
	"policy/least":                    {pure: true, imports: []string{"identity", "internal/frontend", "internal/peercidrs", "internal/peerkeys", "internal/software", "internal/supernet", "policy", "policy/flow"}},
	"policy/why":                      {pure: true, imports: []string{"agentapi", "identity", "internal/frontend", "internal/names", "internal/peerkeys", "policy", "policy/compile", "policy/flow", "policy/internal/guards"}},
	"policy/internal/guards":          {pure: true, imports: []string{"policy/compile", "policy/ruleset"}},
	"policy/passage":                  {imports: []string{"agentapi", "cni", "identity", "policy", "policy/compile", "policy/internal/guards", "policy/ruleset", "policy/ruleset/sim"}},
	"policy/compile":                  {pure: true, imports: []string{"identity", "internal/egress", "internal/supernet", "policy", "policy/compile/internal/base", "policy/compile/internal/rule", "policy/ruleset"}},
	"policy/compile/internal/base":    {pure: true, imports: []string{"cni", "policy", "policy/compile/internal/rule", "policy/internal/fastpath", "policy/ruleset"}},
	"policy/compile/internal/rule":    {pure: true, imports: []string{"policy/ruleset"}},
	"policy/nft":                      {imports: []string{"internal/nfnetlink", "internal/nldump", "policy/internal/transition", "policy/ruleset"}},
	"policy/ruleset":                  {pure: true, imports: []string{"identity", "policy"}},
	"policy/ruleset/sim":              {pure: true, imports: []string{"identity", "policy", "policy/compile", "policy/ruleset"}},
	"policy/conntrack":                {pure: true},
	"policy/conntrack/limiter":        {controller: true, imports: []string{"agentapi", "cni", "internal/problems", "policy/compile", "policy/conntrack"}},
	"policy/conntrack/kernel":         {imports: []string{"internal/nfnetlink", "internal/nldump", "policy/conntrack"}},
	"events":                          {imports: []string{"agentapi", "internal/apiwatch"}},
	"inventory":                       {imports: []string{"agentapi", "internal/nldump"}},
	"kithtest":                        {shared: true, imports: []string{"internal/nldump"}}, // only tests may import it
	"task":                            {},
	"cni":                             {pure: true},
	"cni/client":                      {imports: []string{"cni"}},
	"cni/conflist":                    {imports: []string{"agentapi", "cni", "internal/atomicfile", "internal/problems"}},
	"cni/firewall":                    {imports: []string{"agentapi", "internal/hostnet/netwalk", "internal/nfnetlink", "internal/problems"}},
	"cni/ipam":                        {imports: []string{"cni", "internal/atomicfile"}},
	"cni/pending":                     {imports: []string{"cni", "internal/atomicfile"}},
	"cni/server":                      {imports: []string{"cni"}},
	"cni/repair":                      {controller: true, imports: []string{"agentapi", "cni", "internal/problems"}},
	"cni/veth":                        {imports: []string{"cni", "internal/linkwatch", "internal/nldump", "internal/sockdiag"}},
	"agentapi":                        {pure: true},
	"internal/overlap":                {controller: true, shared: true},
	"internal/problems":               {pure: true, imports: []string{"agentapi"}},
	"agentapi/client":                 {imports: []string{"agentapi", "internal/busy"}},
	"internal/busy":                   {shared: true},
	"cmd/kith":                        {imports: []string{"agentapi/...", "cmd/kith/connectivity", "cmd/kith/internal/...", "cmd/kith/manifest", "cmd/kith/ui", "config", "identity", "internal/apiendpoints", "internal/configvalues", "internal/names", "internal/problems", "policy", "policy/diff", "policy/flow", "policy/flow/stream", "policy/least", "policy/matrix", "policy/why"}},
	"cmd/kith/connectivity":           {imports: []string{"agentapi", "cmd/kith/connectivity/echo"}},
	"cmd/kith/connectivity/echo":      {},
	"cmd/kith-echo":                   {imports: []string{"cmd/kith/connectivity/echo"}},
	"cmd/kith/ui":                     {imports: []string{"agentapi", "policy/flow", "policy/why"}},
	"cmd/kith/manifest":               {imports: []string{"cmd/kith/internal/input", "cmd/kith/internal/kinds", "cmd/kith/internal/lint", "cmd/kith/internal/podtemplate", "deploy", "identity", "identity/kube", "internal/apiendpoints", "internal/configvalues", "internal/egress", "internal/frontend", "internal/names", "internal/nodefirewall", "internal/peerkeys", "internal/software", "overlay", "overlay/kube", "policy", "policy/flow", "policy/kube", "policy/least", "policy/matrix"}},
	"cmd/kith-agent":                  {imports: []string{"cmd/kith-agent/internal/agent", "cmd/kith-agent/internal/bootrules", "internal/flowlog/flowexport", "cmd/kith-agent/internal/host", "cmd/kith-agent/internal/installrecord", "cni/conflist", "config", "internal/nodetask"}},
	"config":                          {imports: []string{"internal/configvalues"}},
	"metrics":                         {imports: []string{"agentapi", "cni", "overlay/claim", "policy", "policy/compile", "policy/conntrack", "policy/ruleset"}},
	"cmd/kith-cni":                    {imports: []string{"cni", "cni/client", "cni/pending", "internal/bootload"}},
	"cmd/kith-wireguard":              {imports: []string{"overlay/wireguard", "overlay/wireguard/userspace", "config"}},
	"cmd/kith/internal/cluster":       {imports: []string{"agentapi", "cmd/kith/internal/input", "cmd/kith/internal/kinds", "cmd/kith/internal/output", "identity", "internal/apiendpoints", "internal/apiwatch", "internal/configvalues", "internal/frontend", "internal/history", "internal/nodefirewall", "policy", "policy/flow", "policy/flow/stream"}},
	"cmd/kith/internal/conntest":      {imports: []string{"agentapi", "cmd/kith/connectivity", "cmd/kith/internal/cluster", "cmd/kith/internal/interrupt", "cmd/kith/internal/kinds", "cmd/kith/internal/nodepaths", "cmd/kith/internal/output", "cmd/kith/internal/trace", "internal/egress", "internal/nodefirewall", "policy/why"}},
	"cmd/kith/internal/flows":         {imports: []string{"cmd/kith/internal/cluster", "cmd/kith/internal/lookup", "cmd/kith/internal/output", "internal/names", "policy/flow", "policy/flow/stream"}},
	"cmd/kith/internal/impact":        {imports: []string{"cmd/kith/internal/cluster", "cmd/kith/internal/input", "cmd/kith/internal/interrupt", "cmd/kith/internal/kinds", "cmd/kith/internal/lint", "cmd/kith/internal/lintreport", "cmd/kith/internal/output", "cmd/kith/manifest", "identity", "internal/egress", "internal/frontend", "internal/history", "internal/names", "internal/nodefirewall", "policy", "policy/diff", "policy/flow", "policy/kube", "policy/matrix"}},
	"cmd/kith/internal/input":         {imports: []string{"policy/flow"}},
	"cmd/kith/internal/interrupt":     {},
	"cmd/kith/internal/keys":          {imports: []string{"agentapi", "cmd/kith/internal/cluster"}},
	"cmd/kith/internal/lint":          {pure: true, imports: []string{"identity", "internal/frontend", "internal/peercidrs", "internal/peerkeys", "internal/software", "policy"}},
	"cmd/kith/internal/lintreport":    {imports: []string{"cmd/kith/internal/lint", "cmd/kith/internal/output"}},
	"cmd/kith/internal/lookup":        {imports: []string{"cmd/kith/internal/cluster", "internal/names", "internal/peerkeys", "policy/flow"}},
	"cmd/kith/internal/output":        {imports: []string{"policy/flow"}},
	"cmd/kith/internal/reach":         {imports: []string{"cmd/kith/internal/cluster", "cmd/kith/internal/input", "cmd/kith/internal/kinds", "cmd/kith/internal/lookup", "cmd/kith/internal/output", "cmd/kith/manifest", "identity", "internal/frontend", "internal/names", "policy", "policy/matrix"}},
	"cmd/kith/internal/status":        {imports: []string{"agentapi", "cmd/kith/internal/cluster", "cmd/kith/internal/output", "config", "internal/nodefirewall", "internal/problems", "overlay", "overlay/kube", "policy"}},
	"cmd/kith/internal/suggest":       {imports: []string{"agentapi", "cmd/kith/internal/cluster", "cmd/kith/internal/kinds", "cmd/kith/internal/lookup", "cmd/kith/internal/output", "cmd/kith/internal/podtemplate", "cmd/kith/manifest", "identity", "internal/names", "internal/nodefirewall", "internal/peerkeys", "internal/software", "overlay/kube", "policy", "policy/flow", "policy/least", "policy/matrix", "policy/why"}},
	"cmd/kith/internal/podtemplate":   {imports: []string{"identity", "policy/least"}},
	"cmd/kith/internal/sysdump":       {imports: []string{"agentapi", "agentapi/client", "cmd/kith/internal/cluster", "cmd/kith/internal/kinds", "cmd/kith/internal/output", "cmd/kith/internal/status", "policy/flow", "policy/flow/stream"}},
	"cmd/kith/internal/trace":         {imports: []string{"agentapi", "agentapi/client", "cmd/kith/internal/cluster", "cmd/kith/internal/suggest", "cmd/kith/manifest", "identity", "internal/busy", "internal/peerkeys", "internal/software", "overlay", "policy", "policy/flow", "policy/flow/stream", "policy/why"}},
	"cmd/kith/internal/trial":         {imports: []string{"agentapi", "cmd/kith/internal/cluster", "cmd/kith/internal/interrupt", "cmd/kith/internal/lint", "cmd/kith/internal/lintreport", "cmd/kith/internal/output", "cmd/kith/manifest", "identity", "internal/configvalues", "internal/nodefirewall", "overlay", "policy", "policy/flow", "policy/kube"}},
	"cmd/kith/internal/uibackend":     {imports: []string{"cmd/kith/internal/cluster", "cmd/kith/internal/flows", "cmd/kith/internal/impact", "cmd/kith/internal/output", "cmd/kith/internal/status", "cmd/kith/internal/suggest", "cmd/kith/internal/trace", "cmd/kith/manifest", "cmd/kith/ui", "internal/history", "policy", "policy/flow", "policy/least", "policy/why"}},
	"cmd/kith-agent/internal/inspect": {imports: []string{"agentapi", "internal/hostnet/netwalk", "cni", "internal/nldump", "policy", "policy/compile", "policy/flow", "policy/ruleset", "policy/ruleset/sim"}},
	"overlay/internal/fakeclaims":     {imports: []string{"overlay", "overlay/claim"}},
	"internal/apiendpoints":           {shared: true},
	"internal/atomicfile":             {shared: true},
	"internal/bootload":               {shared: true, imports: []string{"internal/atomicfile"}},
	"internal/linkwatch":              {shared: true},
	"internal/checksum":               {pure: true},
	"internal/supernet":               {pure: true},
	"internal/software":               {pure: true},
	"internal/peerkeys":               {pure: true},
	"internal/paging":                 {shared: true},
	"internal/nfnetlink":              {shared: true, imports: []string{"internal/nldump"}},
	"internal/nodetask":               {pure: true, imports: []string{"agentapi"}},
	"internal/egress":                 {pure: true, imports: []string{"identity", "internal/conditions", "internal/supernet"}},
	"internal/nodefirewall":           {pure: true, imports: []string{"agentapi", "identity", "internal/conditions", "overlay", "policy", "policy/flow", "policy/ruleset", "policy/ruleset/sim"}},
	"internal/names":                  {pure: true},
	"internal/history":                {pure: true, imports: []string{"internal/peercidrs"}},
	"internal/peercidrs":              {pure: true},
	"cmd/kith-agent/internal/host":    {imports: []string{"agentapi", "internal/hostnet/firewallcheck", "internal/problems", "policy/compile", "cmd/kith-agent/internal/bootrules", "cmd/kith-agent/internal/hostport", "cmd/kith-agent/internal/installrecord", "internal/bootload", "internal/hostnet/netwalk", "cni", "cni/conflist", "config", "internal/atomicfile", "internal/nldump", "internal/nodetask", "overlay", "overlay/wireguard", "policy/fqdn", "policy/nft"}},
	"cmd/kith/internal/nodepod":       {imports: []string{"cmd/kith/connectivity/echo", "cmd/kith/internal/cluster", "cmd/kith/internal/output", "cmd/kith/manifest", "identity", "internal/nodetask", "overlay/kube", "policy"}},
	"cmd/kith/internal/preflight":     {imports: []string{"agentapi", "cmd/kith/internal/cluster", "cmd/kith/internal/nodepod", "cmd/kith/internal/output", "config", "internal/nodetask", "internal/problems", "overlay", "overlay/kube"}},
	"cmd/kith/internal/install":       {imports: []string{"agentapi", "cmd/kith/internal/cluster", "cmd/kith/internal/kinds", "cmd/kith/internal/nodepaths", "cmd/kith/internal/nodepod", "cmd/kith/internal/output", "cmd/kith/internal/status", "config", "deploy", "internal/configvalues", "internal/nodetask", "internal/problems", "overlay", "overlay/claim"}},
	"cmd/kith/internal/repository":    {imports: []string{"cmd/kith/internal/input", "cmd/kith/internal/lint", "cmd/kith/manifest", "internal/render", "policy"}},
	"cmd/kith/internal/nodepaths":     {imports: []string{"cmd/kith/connectivity/echo", "cmd/kith/internal/cluster", "overlay"}},
	"cmd/kith/internal/migrate":       {imports: []string{"agentapi", "cmd/kith/internal/cluster", "cmd/kith/internal/install", "cmd/kith/internal/nodepod", "cmd/kith/internal/output", "cmd/kith/internal/preflight", "cmd/kith/internal/status", "internal/nodetask", "internal/problems", "overlay/kube"}},
	"cmd/kith/internal/convert":       {imports: []string{"cmd/kith/internal/suggest", "cmd/kith/manifest", "identity", "internal/peerkeys", "policy"}},

	"cmd/kith-agent/internal/agent":         {imports: []string{"agentapi", "cmd/kith-agent/internal/...", "cni/...", "config", "deploy", "events", "identity/...", "internal/...", "internal/nodefirewall", "internal/problems", "inventory", "metrics", "overlay/...", "policy/..."}},
	"internal/apiwatch":                     {shared: true, imports: []string{"internal/paging"}},
	"internal/crdwatch":                     {shared: true, imports: []string{"internal/apiwatch"}},
	"internal/conditions":                   {pure: true},
	"internal/conditions/writer":            {controller: true, shared: true, imports: []string{"internal/conditions"}},
	"internal/conditions/exchange":          {imports: []string{"agentapi", "internal/conditions", "internal/peermessage", "internal/problems"}},
	"cmd/kith-agent/internal/bootrules":     {imports: []string{"agentapi", "internal/atomicfile", "internal/bootload", "internal/linkwatch", "internal/nldump", "internal/problems", "overlay", "policy/compile", "policy/nft", "policy/ruleset"}},
	"cmd/kith-agent/internal/podrange":      {imports: []string{"agentapi", "config", "internal/linkwatch", "internal/nldump", "internal/phrase", "internal/problems", "internal/sockdiag", "internal/supernet", "overlay"}},
	"cmd/kith-agent/internal/staterecovery": {imports: []string{"agentapi", "cni", "cni/ipam", "cni/veth", "internal/atomicfile", "internal/problems", "overlay/disk", "overlay/wireguard"}},
	"cmd/kith-agent/internal/widening":      {pure: true, imports: []string{"internal/nodefirewall", "internal/egress"}},
	"internal/configvalues":                 {pure: true},
	"cmd/kith-agent/internal/installrecord": {imports: []string{"config", "internal/atomicfile", "internal/configvalues"}},
	"internal/flowlog/denialevents":         {imports: []string{"cni", "internal/apiwatch", "policy/flow"}},
	"internal/egress/controller":            {controller: true, imports: []string{"agentapi", "internal/conditions", "internal/conditions/writer", "internal/egress", "internal/problems", "internal/supernet", "overlay", "overlay/path"}},
	"internal/nodefirewall/firewalltest":    {imports: []string{"internal/nodefirewall", "kithtest"}},
	"internal/nodefirewall/controller":      {controller: true, imports: []string{"agentapi", "internal/nodefirewall", "identity", "internal/conditions", "internal/conditions/writer", "internal/overlap", "internal/problems", "overlay", "policy/flow", "policy/ruleset"}},
	"internal/nodefirewall/kube":            {imports: []string{"internal/nodefirewall", "internal/apiwatch", "internal/crdwatch"}},
	"internal/flowlog/flowexport":           {imports: []string{"agentapi", "internal/problems", "policy/flow"}},
	"internal/flowlog/podsocket":            {imports: []string{"cni", "internal/sockdiag", "policy/flow"}},
	"internal/flowlog/servicenames":         {imports: []string{"internal/apiwatch", "internal/paging"}},
	"cmd/kith-agent/internal/neighborproxy": {edge: true, imports: []string{"cni", "internal/checksum"}},
	"cmd/kith-agent/internal/statuslease":   {edge: true, imports: []string{"agentapi", "internal/apiwatch"}},
	"cmd/kith-agent/internal/hostport":      {edge: true, imports: []string{"cmd/kith-agent/internal/localpod", "internal/hostnet/netwalk"}},
	"cmd/kith-agent/internal/localpod":      {pure: true, imports: []string{"agentapi", "cni", "internal/problems"}},
	"cmd/kith-agent/internal/localpod/kube": {edge: true, imports: []string{"cmd/kith-agent/internal/localpod", "cni", "internal/apiwatch"}},
	"internal/phrase":                       {pure: true},
	"internal/render":                       {shared: true},
	"internal/nldump":                       {shared: true},
	"internal/sockdiag":                     {shared: true, imports: []string{"internal/nfnetlink"}},
	"internal/tcpprobe":                     {shared: true, imports: []string{"internal/checksum"}},
	"internal/peermessage":                  {pure: true},
	"cmd/kith/internal/kinds":               {pure: true},
	"internal/testsyscall":                  {}, // only tests may import it
	"internal/reversepathtest":              {}, // only tests may import it
	"internal/testscale":                    {}, // only tests may import it
	"internal/egress/kube":                  {imports: []string{"internal/apiwatch", "internal/crdwatch", "internal/egress", "policy"}},

	"internal/hostnet/netwalk":       {shared: true, imports: []string{"agentapi", "internal/nfnetlink", "internal/nldump", "internal/supernet"}},
	"internal/hostnet/firewallcheck": {imports: []string{"agentapi", "internal/hostnet/netwalk", "cni", "internal/egress", "internal/nldump", "internal/problems", "internal/sockdiag", "internal/supernet", "overlay", "policy", "policy/compile"}},

	"internal/reset":            {pure: true, imports: []string{"identity", "internal/supernet", "policy", "policy/conntrack"}},
	"internal/reset/controller": {controller: true, imports: []string{"cni", "identity", "internal/peermessage", "internal/reset", "internal/supernet", "policy", "policy/compile", "policy/conntrack", "policy/ruleset", "policy/ruleset/sim"}},
	"internal/reset/kernel":     {imports: []string{"cni", "internal/hostnet/netwalk", "internal/reset", "internal/sockdiag", "internal/supernet", "internal/tcpprobe", "overlay", "policy/compile"}},

	// The firewall's table uses the nftables and NFLOG clients of the policy table.
	"internal/nodefirewall/kernel": {imports: []string{"agentapi", "internal/nodefirewall", "internal/sockdiag", "internal/tcpprobe", "policy/flow", "policy/ruleset"}, exceptions: []string{"policy/flow/hear", "policy/nft"}},
	// The recorder implements observe.Sink, and uses its types.
	"internal/history/recorder": {imports: []string{"agentapi", "identity", "internal/apiwatch", "internal/history", "internal/peercidrs", "internal/peermessage", "internal/problems", "policy", "policy/flow"}, exceptions: []string{"policy/observe"}},
	// The store implements an interface of the recorder, and uses its types.
	"internal/history/kube": {imports: []string{"internal/history"}, exceptions: []string{"internal/history/recorder"}},
	// The simulator is a program, so it wires packages together as cmd does.
	"internal/history/simulate": {imports: []string{"identity", "internal/history", "internal/peermessage", "policy", "policy/flow"}, exceptions: []string{"internal/history/...", "policy/observe"}},
	"policy/kube":               {imports: []string{"agentapi", "identity", "internal/apiendpoints", "internal/apiwatch", "internal/conditions", "internal/conditions/writer", "internal/crdwatch", "internal/egress", "internal/overlap", "internal/paging", "internal/peerkeys", "internal/problems", "policy"}},

	// This package belongs to policy, but the CLI's lint uses it too, and cannot import a package under policy/internal.
	"internal/frontend": {pure: true, imports: []string{"identity", "internal/peercidrs", "policy"}, exceptions: []string{"policy"}},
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
