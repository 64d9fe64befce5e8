package cli

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestMain runs the CLI instead of the tests in a process that startKith has started.
func TestMain(m *testing.M) {
	if os.Args[0] == "kith" {
		Main(Build{})
	}
	m.Run()
}

// kithProcess is the CLI in a process of its own, which can receive signals.
type kithProcess struct {
	*exec.Cmd
	stdin   io.Writer
	stderr  io.ReadCloser
	tempDir string
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startKith starts the CLI in dir. A process that hangs is killed, and then has exit code -1.
func startKith(t *testing.T, dir, args string) kithProcess {
	t.Helper()
	self, err := os.Executable()
	mustSucceed(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	p := kithProcess{Cmd: exec.CommandContext(ctx, self, strings.Fields(args)...), tempDir: t.TempDir()}
	p.Args[0], p.Dir = "kith", dir
	p.Env = append(os.Environ(), "TMPDIR="+p.tempDir, "KUBECONFIG="+os.DevNull)
	p.stdin, err = p.StdinPipe()
	mustSucceed(t, err)
	p.stderr, err = p.StderrPipe()
	mustSucceed(t, err)
	mustSucceed(t, p.Start())
	return p
}

func (p kithProcess) checkExitCode(t *testing.T, want int) {
	t.Helper()
	stderr, _ := io.ReadAll(p.stderr)
	if err := p.Wait(); p.ProcessState.ExitCode() != want {
		t.Errorf("got %v, want exit code %d\n%s", err, want, stderr)
	}
}

// awaitReading returns once the process reads its standard input, because it writes more than a pipe holds.
func (p kithProcess) awaitReading(t *testing.T) {
	t.Helper()
	_, err := io.WriteString(p.stdin, strings.Repeat("# comment\n", 128<<10))
	mustSucceed(t, err)
}

func TestSignalEndsCommandThatIgnoresItsContext(t *testing.T) {
	for signal, want := range map[os.Signal]int{os.Interrupt: 130, syscall.SIGTERM: 143} {
		p := startKith(t, "", "policy matrix -f -")
		p.awaitReading(t)
		mustSucceed(t, p.Process.Signal(signal))
		p.checkExitCode(t, want)
	}
}

func TestInterruptedDiffDeletesItsCheckout(t *testing.T) {
	dir := t.TempDir()
	mustSucceed(t, exec.Command("git", "init", dir).Run())
	tree, err := exec.Command("git", "-C", dir, "write-tree").Output()
	mustSucceed(t, err)
	p := startKith(t, dir, "policy diff "+strings.TrimSpace(string(tree))+":policies -")
	checkCheckouts := func(want int) {
		t.Helper()
		if got, err := os.ReadDir(p.tempDir); err != nil || len(got) != want {
			t.Errorf("got temporary directories %v (%v), want %d", got, err, want)
		}
	}
	p.awaitReading(t)
	checkCheckouts(1)
	mustSucceed(t, p.Process.Signal(syscall.SIGTERM))
	if err := p.Wait(); p.ProcessState.ExitCode() <= exitDifferent {
		t.Errorf("got %v, want an exit code that is not a comparison's result", err)
	}
	checkCheckouts(0)
}

// startWithSlowCleanup starts a command whose API server grants the lock and answers nothing else, so the release of
// the lock hangs.
func startWithSlowCleanup(t *testing.T) kithProcess {
	t.Helper()
	locked, setLocked := context.WithTimeout(t.Context(), time.Minute)
	defer setLocked()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, "{}")
			return
		}
		setLocked()
		<-t.Context().Done()
	}))
	t.Cleanup(server.Close)
	p := startKith(t, "", "uninstall --request-timeout=0 --server="+server.URL)
	<-locked.Done()
	return p
}

func TestCleanupSurvivesClosedPipe(t *testing.T) {
	p := startWithSlowCleanup(t)
	mustSucceed(t, p.stderr.Close())
	mustSucceed(t, p.Process.Signal(os.Interrupt))
	time.Sleep(time.Second) // the announcement is due by now
	mustSucceed(t, p.Process.Kill())
	if err := p.Wait(); err == nil || err.Error() != "signal: killed" {
		t.Errorf("got %v, want the cleanup to last until the process is killed", err)
	}
}

func TestCleanupIsAnnouncedAndLastsUntilSecondSignal(t *testing.T) {
	p := startWithSlowCleanup(t)
	mustSucceed(t, p.Process.Signal(os.Interrupt))
	if line, err := bufio.NewReader(p.stderr).ReadString('\n'); !strings.Contains(line, "Ctrl-C again") {
		t.Fatalf("got %q (%v), want the announcement of a cleanup", line, err)
	}
	time.Sleep(time.Second) // without a cleanup, the process would exit with 130 by now
	mustSucceed(t, p.Process.Signal(syscall.SIGTERM))
	p.checkExitCode(t, 143)
}
