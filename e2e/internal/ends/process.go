package ends

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os/exec"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// process is a running tcpend, in a pod or on the external host. Its addresses have one entry per IP family.
type process struct {
	name            string
	ips, clusterIPs []netip.Addr
	nodePort        uint16
	vethIndex       string // of the node's end of the pod's veth pair

	commands *json.Encoder
	reports  sync.Map // from reportKey to the first such tcpend.Report
}

type reportKey struct {
	observation tcpend.Observation
	name        string
}

// start runs a command whose standard input and output are those of tcpend. The command must end with the test's
// context.
func (p *process) start(c *fixture.Cluster, cmd *exec.Cmd) {
	stdin, err := cmd.StdinPipe()
	c.Must(err)
	stdout, err := cmd.StdoutPipe()
	c.Must(err)
	cmd.Stderr = c.T.Output()
	c.Must(cmd.Start())
	c.T.Cleanup(func() { _ = cmd.Wait() })
	p.commands = json.NewEncoder(stdin)
	go func() {
		var r tcpend.Report
		for decoder := json.NewDecoder(stdout); decoder.Decode(&r) == nil; {
			p.reports.LoadOrStore(reportKey{r.Observation, r.Name}, r)
		}
	}()
}

// awaitReady greets the process repeatedly, because kubectl attach can miss the first output.
func (p *process) awaitReady(c *fixture.Cluster) {
	c.Poller.Require(c.T, func() error {
		p.send(c, tcpend.Command{Verb: tcpend.ReportReady})
		return p.require(tcpend.Ready, "")
	})
	ready, _ := p.find(tcpend.Ready, "")
	p.vethIndex = ready.Detail
}

func (p *process) send(c *fixture.Cluster, command tcpend.Command) {
	fixture.MustDo(c.T, "send a command to "+p.name, p.commands.Encode(command))
}

func (p *process) find(o tcpend.Observation, name string) (tcpend.Report, bool) {
	value, _ := p.reports.Load(reportKey{o, name})
	r, ok := value.(tcpend.Report)
	return r, ok
}

func (p *process) require(o tcpend.Observation, name string) error {
	if _, ok := p.find(o, name); !ok {
		return fmt.Errorf("%s has not reported %q for %q", p.name, o, name)
	}
	return nil
}

// connects reports whether one attempt to open a new connection succeeds.
func (p *process) connects(c *fixture.Cluster, server netip.Addr) (connected bool) {
	name := time.Now().String()
	p.send(c, tcpend.Command{Verb: tcpend.Try, Name: name, Address: netip.AddrPortFrom(server, tcpend.Port).String()})
	c.Poller.Require(c.T, func() error {
		if _, connected = p.find(tcpend.Connects, name); connected {
			return nil
		}
		return p.require(tcpend.Blocked, name)
	})
	return connected
}

// awaitBlocked waits until a new connection fails, and returns when that attempt began.
func (p *process) awaitBlocked(c *fixture.Cluster, server netip.Addr) (since time.Time) {
	c.Poller.Require(c.T, func() error {
		if since = time.Now(); p.connects(c, server) {
			return fmt.Errorf("%s still connects to %s", p.name, server)
		}
		return nil
	})
	return since
}
