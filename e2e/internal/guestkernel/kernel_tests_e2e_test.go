//go:build e2e

package guestkernel

import (
	"flag"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

var guestRun = flag.String("guest-run", "", "`pattern` of the tests to run in the guest, matched against DIRECTORY.TEST")

// guestSettings makes the tests fail, instead of skipping, if the guest lacks a feature. Randomized tests run fewer
// cases, because emulation is slow.
const guestSettings = "CI=1 KITH_WIREGUARD=kernel KITH_IPVS=required KITH_IFB=required KITH_SCALE=0.15 " +
	"KITH_NFT=/usr/local/bin/nft-trixie KITH_OLD_NFT=/usr/local/bin/nft-bullseye"

// testPackage is a package of the root module, and the kernel tests to run in it.
type testPackage struct {
	dir   string
	tests []string
}

func TestKernelTestsPassInGuest(t *testing.T) {
	builder := fixture.NewBuilder(t)
	kernel, err := guest.Fetch(t.Context(), builder)
	fixture.Must(t, err)
	// A fixed name lets this run remove the disk that a killed run left behind.
	dir := filepath.Join(builder.Cache, "guest", "tests-"+os.Getenv(guest.KernelEnv))
	fixture.Must(t, os.RemoveAll(dir))
	t.Cleanup(func() { fixture.Must(t, os.RemoveAll(dir)) })

	packages := findKernelTests(t, kernel)
	tree := guestTree{T: t, builder: builder, kernel: kernel, root: filepath.Join(dir, "tree")}
	tree.addTests(packages)
	tree.addPrograms()
	tree.addNft("bullseye")
	tree.addNft("trixie")
	fixture.Must(t, guest.PrepareMachine(t.Context(), builder, kernel, dir))
	builder.Logf("booting %s; its shell will be at %s", kernel.Package, filepath.Join(dir, "shell.sock"))
	machine, err := guest.Boot(t.Context(), kernel, dir)
	fixture.Must(t, err)
	defer machine.Stop()
	// On a node, kube-proxy loads the modules for IPVS and conntrack.
	fixture.Must(t, machine.Run("uname -srvm && modprobe -a ip_vs nf_conntrack", t.Output()))
	for _, p := range packages {
		t.Run(p.dir, func(t *testing.T) { p.run(t, machine) })
	}
	console, err := os.ReadFile(filepath.Join(dir, "console.log"))
	t.Logf("the guest's console (%v):\n%s", err, console)
}

// findKernelTests returns the kernel tests that -guest-run selects.
func findKernelTests(t *testing.T, kernel guest.Kernel) (packages []testPackage) {
	selected, err := regexp.Compile(*guestRun)
	fixture.MustDo(t, "parse -guest-run", err)
	declaration := regexp.MustCompile(`(?m)^(//kith:guest\n)?func (Test\w+)\(\w+ \*testing\.T\)`)
	files := fixture.RunCommand(t, fixture.RepoPath(t), nil, "git", "ls-files", "-co", "--exclude-standard", "*_kernel_test.go")
	for file := range strings.FieldsSeq(files) {
		source, err := os.ReadFile(fixture.RepoPath(t, file))
		fixture.Must(t, err)
		dir := path.Dir(file)
		for _, m := range declaration.FindAllStringSubmatch(string(source), -1) {
			marked, name := m[1] != "", m[2]
			if !selected.MatchString(dir + "." + name) {
				continue
			}
			// The gossip tests simulate clusters, which saturate an emulated CPU, and need no particular kernel feature.
			omitted := dir == "overlay/gossip" || kernel.Architecture() == guest.ARM64 && !marked && isSlow(dir, name)
			if omitted && *guestRun == "" {
				t.Logf("NOT CHECKED here, except with -guest-run: %s.%s", dir, name)
				continue
			}
			i := slices.IndexFunc(packages, func(p testPackage) bool { return p.dir == dir })
			if i < 0 {
				i, packages = len(packages), append(packages, testPackage{dir: dir})
			}
			packages[i].tests = append(packages[i].tests, name)
		}
	}
	if len(packages) == 0 {
		t.Fatalf("no kernel test matches -guest-run=%s", *guestRun)
	}
	return packages
}

// isSlow reports whether a test is in one of the packages that take most of the time under emulation. On arm64, only
// their tests with the directive //kith:guest run, and the comparison with the reference evaluator.
func isSlow(dir, test string) bool {
	slow := []string{"agent", "overlay/wireguard", "policy/internal/datapathtest"}
	return slices.Contains(slow, dir) && test != "TestKernelVerdictsMatchReferenceEvaluator"
}

// run runs the package's tests in the guest. The timeout counts the guest's time.
func (p testPackage) run(t *testing.T, machine *guest.Machine) {
	var out strings.Builder
	command := fmt.Sprintf(`cd %s && %s KITH_SEED=%s ./kernel.test -test.v -test.timeout=20m -test.run="$(cat kernel.pattern)"`,
		path.Join(guestCheckout, p.dir), guestSettings, os.Getenv("KITH_SEED"))
	if err := machine.Run(command, io.MultiWriter(&out, t.Output())); err != nil {
		t.Errorf("%v\n%s", err, strings.Join(regexp.MustCompile(`(?m)^--- FAIL: .*`).FindAllString(out.String(), -1), "\n"))
	}
}
