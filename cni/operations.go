package cni

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
)

// IPAM allocates pod IPs. An allocation is on disk when Allocate returns.
type IPAM interface {
	// Allocate assigns one IP of each of the node's families, records the attachment and returns it with the IPs set.
	Allocate(Attachment) (Attachment, error)
	// Release deletes the attachment's record and frees its IPs. It succeeds if there is no record.
	Release(Key) error
	// Available returns the reason why no IP could be allocated now, or nil.
	Available() error
}

// Records gives access to the attachment records that IPAM creates.
type Records interface {
	Get(Key) (Attachment, bool)
	List() []Attachment
	// Commit marks the attachment complete.
	Commit(Key) error
}

// Links manages the veth pairs of attachments.
type Links interface {
	// Create sets up the veth pair with its IPs, routes and neighbor entries. It calls open, which waits for the pod's
	// policies, and assigns the pod's IPs only after that, so that the pod is never reachable before its policies
	// apply. If open fails, Create returns that error.
	Create(ctx context.Context, a Attachment, open func() error) error
	// Check compares the kernel with the attachment and returns every difference.
	Check(context.Context, Attachment) error
	// Delete deletes the veth pair with the given host-side name. It succeeds if there is none.
	Delete(ctx context.Context, hostInterface string) error
	// List returns the host-side names of all pod veths.
	List(context.Context) ([]string, error)
	// SandboxExists reports whether a network namespace still exists at the path.
	SandboxExists(netns string) bool
}

// Gate blocks an attachment's traffic until the pod's network policies are applied.
type Gate interface {
	// Prepare starts fetching the pod from the API server in the background, so that the veth can be created meanwhile.
	// The returned function, open, unblocks the attachment: it waits until the pod's policies are in the kernel and the
	// pod's traffic can pass.
	Prepare(context.Context, Pod) (open func(Attachment) error)
	// Close blocks all traffic of the attachment, and returns once the block is in effect. It succeeds even if the
	// attachment was never unblocked. If the attachment's record was lost, the argument has no IPs.
	Close(context.Context, Attachment) error
	// Check returns the reason why the attachment's traffic is blocked, or nil.
	Check(context.Context, Attachment) error
}

// Conntrack gives access to the kernel's conntrack table.
type Conntrack interface {
	// DeleteConnections deletes all conntrack entries with one of the IPs as client or server, so that the next pod
	// with that IP does not inherit them.
	DeleteConnections(context.Context, []netip.Addr) error
}

// Deps holds the dependencies of the CNI operations.
type Deps struct {
	IPAM      IPAM
	Records   Records
	Links     Links
	Gate      Gate
	Conntrack Conntrack
	// EndsConnectionsFirst, if not nil, reports whether to call Conntrack.DeleteConnections before the veth is deleted.
	// It then also sees the entries that are masqueraded toward the pod, which the kernel deletes with the veth. It
	// must return false unless a closed Gate keeps packets from creating entries.
	EndsConnectionsFirst func() bool
	// ClearConnections, if not nil, deletes the conntrack entries of newly allocated IPs. Packets recreate the entries
	// that Conntrack.DeleteConnections has deleted if another program flushes the node's rules at that moment.
	ClearConnections func([]netip.Addr) error
	// DeleteHostPorts, if not nil, deletes the NAT rules of an attachment's host ports. They remain if the runtime sends
	// no DEL, or if the DEL of portmap fails.
	DeleteHostPorts func(Attachment) error
	// ReservedPorts lists the ports that ADD rejects as host ports.
	ReservedPorts ReservedPorts
	// HostPorts, if not nil, returns the host ports in a pod's spec. ADD rejects reserved ones among them too, because
	// CRI-O passes no port mappings.
	HostPorts func(context.Context, Pod) ([]HostPort, error)
	// CheckReady returns the reason why the agent cannot serve an ADD now, or nil.
	CheckReady func(context.Context) error
	// MTU returns the MTU of new attachments.
	MTU func() int
	// OnStep, if not nil, is called after each successful step of Add.
	OnStep func(Step)
	// AdoptMAC, if not nil, reads the current MAC address of the pod's interface, and updates the attachment's record
	// and the node's configuration to match.
	AdoptMAC func(context.Context, Attachment) error
}

// Step is a phase of Add, for latency metrics.
type Step string

// The steps of Add, in order.
const (
	StepAllocate Step = "allocate" // allocate IPs and write the record to disk
	StepLink     Step = "link"     // create the veth pair and configure its host side
	StepPolicy   Step = "policy"   // wait for the API server, and apply the pod's policies
	StepSandbox  Step = "sandbox"  // configure the pod side and wait until it is up
	StepCommit   Step = "commit"   // mark the record complete on disk
)

func (d Deps) reportStep(s Step) {
	if d.OnStep != nil {
		d.OnStep(s)
	}
}

// ErrUnavailable marks transient errors. ToError converts them to the CNI code "try again later".
var ErrUnavailable = errors.New("not available now")

// ErrExhausted is wrapped by the errors of IPAM when an IP family has no free address. It is transient.
var ErrExhausted = fmt.Errorf("addresses exhausted: %w", ErrUnavailable)

// codeMismatch is the CNI error code for a CHECK that finds the attachment changed since ADD.
const codeMismatch uint = 100

// CodeLeftoverHostPorts is the CNI error code with which the agent asks the plugin to send portmap a DEL for abandoned
// sandboxes, and then to repeat the ADD. The details are their container IDs, separated by spaces. The agent cannot
// delete rules in iptables-legacy itself.
const CodeLeftoverHostPorts uint = 101

func isTransient(err error) bool {
	return errors.Is(err, ErrUnavailable) || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// Add creates the request's attachment and returns once its traffic can pass. It first cleans up after an earlier Add
// for the same key that did not finish. It fails without changing anything if the attachment already exists or the
// agent is not ready.
func Add(ctx context.Context, d Deps, r Request) (*types100.Result, error) {
	if err := d.CheckReady(ctx); err != nil {
		return nil, types.NewError(types.ErrTryAgainLater, "the node is not ready", err.Error())
	}
	if err := checkHostPorts(ctx, d, r); err != nil {
		return nil, err
	}
	if old, ok := d.Records.Get(r.Key); ok {
		if old.Complete {
			return nil, types.NewError(types.ErrInvalidEnvironmentVariables, "CNI_CONTAINERID, CNI_IFNAME: already attached", r.Key.String())
		}
		if err := detach(ctx, d, old); err != nil {
			return nil, fmt.Errorf("clean unfinished attachment %s: %w", r.Key, err)
		}
	}
	open := d.Gate.Prepare(ctx, r.Pod)
	a, err := d.IPAM.Allocate(NewAttachment(r, d.MTU()))
	if err != nil {
		return nil, fmt.Errorf("allocate addresses for %s: %w", r.Key, err)
	}
	d.reportStep(StepAllocate)
	if err := attach(ctx, d, a, open); err != nil {
		// Roll back even if the caller has canceled ctx.
		rollbackErr := detach(context.WithoutCancel(ctx), d, a)
		return nil, errors.Join(err, rollbackErr)
	}
	return Result(a, r.Config.PrevResult), nil
}

func attach(ctx context.Context, d Deps, a Attachment, open func(Attachment) error) error {
	// The dump of the conntrack table overlaps the queries that Gate.Prepare has started.
	if d.ClearConnections != nil {
		if err := d.ClearConnections(a.Addresses); err != nil {
			return fmt.Errorf("delete old conntrack entries of %s: %w", a.Key, err)
		}
	}
	err := d.Links.Create(ctx, a, func() error {
		d.reportStep(StepLink)
		if err := open(a); err != nil {
			return err
		}
		d.reportStep(StepPolicy)
		return nil
	})
	if err != nil {
		return fmt.Errorf("create and open link of %s: %w", a.Key, err)
	}
	d.reportStep(StepSandbox)
	if err := d.Records.Commit(a.Key); err != nil {
		return fmt.Errorf("record %s: %w", a.Key, err)
	}
	d.reportStep(StepCommit)
	return nil
}

// detach deletes an attachment. It first blocks the pod's traffic and deletes its host ports, and then deletes the veth
// and the conntrack entries, which no packet can recreate by then. It deletes the record and frees the IPs only if all
// of that succeeds, so that the next pod with those IPs inherits no state.
func detach(ctx context.Context, d Deps, a Attachment) error {
	var errs []error
	endConnections := func() {
		if len(errs) > 0 || len(a.Addresses) == 0 {
			return
		}
		if err := d.Conntrack.DeleteConnections(ctx, a.Addresses); err != nil {
			errs = append(errs, fmt.Errorf("delete conntrack entries of %s: %w", a.Key, err))
		}
	}
	endsFirst := d.EndsConnectionsFirst != nil && d.EndsConnectionsFirst()
	if err := d.Gate.Close(ctx, a); err != nil {
		errs = append(errs, fmt.Errorf("close %s: %w", a.Key, err))
	}
	if d.DeleteHostPorts != nil && len(a.Addresses) > 0 {
		if err := d.DeleteHostPorts(a); err != nil {
			errs = append(errs, fmt.Errorf("delete host ports of %s: %w", a.Key, err))
		}
	}
	if endsFirst {
		endConnections()
	}
	if err := d.Links.Delete(ctx, a.HostInterface); err != nil {
		errs = append(errs, fmt.Errorf("delete link of %s: %w", a.Key, err))
	}
	if !endsFirst {
		endConnections()
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	if err := d.IPAM.Release(a.Key); err != nil {
		return fmt.Errorf("release addresses of %s: %w", a.Key, err)
	}
	return nil
}

// Del deletes the attachment with key k. It succeeds if the attachment does not exist.
func Del(ctx context.Context, d Deps, k Key) error {
	a, ok := d.Records.Get(k)
	if !ok {
		a = attachmentForKey(k)
	}
	return detach(ctx, d, a)
}

// GC deletes every attachment of the request's network that the runtime does not list as valid, and every pod veth that
// has no attachment. It continues after an error, and returns all errors.
//
// A request that lists nothing does not detach a running sandbox. Behind Multus, CRI-O sends such a request to any
// configuration that lacks disableGC, such as one that an older agent wrote.
func GC(ctx context.Context, d Deps, r Request) error {
	keep := map[string]bool{}
	for _, k := range r.Config.ValidAttachments {
		keep[k.HostInterface()] = true
	}
	var errs []error
	for _, a := range d.Records.List() {
		mayBeBehindMultus := len(r.Config.ValidAttachments) == 0 && a.Complete && d.Links.SandboxExists(a.Netns)
		if a.Network != r.Config.Name || mayBeBehindMultus {
			keep[a.HostInterface] = true
		}
		if !keep[a.HostInterface] {
			errs = append(errs, detach(ctx, d, a))
		}
	}
	links, err := d.Links.List(ctx)
	if err != nil {
		errs = append(errs, fmt.Errorf("list links: %w", err))
	}
	for _, name := range links {
		if keep[name] {
			continue
		}
		if err := d.Links.Delete(ctx, name); err != nil {
			errs = append(errs, fmt.Errorf("delete link %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

// Status returns nil if the agent can serve ADD, and otherwise CNI error 50 (plugin not available) with the reason. If
// d.CheckReady returns a CNI error, such as 51 (existing pods are affected too), Status returns it unchanged.
//
// Contrary to the specification, IP exhaustion fails only ADD. If STATUS failed, the kubelet would mark the node
// NotReady, and Kubernetes would evict all its pods after five minutes.
func Status(ctx context.Context, d Deps) error {
	err := d.CheckReady(ctx)
	if err == nil {
		err = d.IPAM.Available()
	}
	if errors.Is(err, ErrExhausted) {
		return nil
	}
	var cniErr *types.Error
	if errors.As(err, &cniErr) {
		return cniErr
	}
	if err != nil {
		return types.NewError(types.ErrPluginNotAvailable, "kith cannot serve ADD", err.Error())
	}
	return nil
}

// Orphans lists the mismatches between records and kernel that Reconcile found.
type Orphans struct {
	// ReleasedAttachments lists the attachments that were deleted because neither their veth nor their sandbox exists.
	ReleasedAttachments []Attachment
	// UnknownVeths lists the host-side veths that have no record. They are left for DEL, or end with their sandbox.
	UnknownVeths []string
}

// Reconcile compares the records with the kernel when the agent starts. It releases an attachment only if both its veth
// and its sandbox no longer exist.
func Reconcile(ctx context.Context, d Deps) (Orphans, error) {
	links, err := d.Links.List(ctx)
	if err != nil {
		return Orphans{}, fmt.Errorf("list links: %w", err)
	}
	unknown := map[string]bool{}
	for _, name := range links {
		unknown[name] = true
	}
	var found Orphans
	var errs []error
	for _, a := range d.Records.List() {
		alive := unknown[a.HostInterface] || d.Links.SandboxExists(a.Netns)
		delete(unknown, a.HostInterface)
		if alive {
			continue
		}
		if err := detach(ctx, d, a); err != nil {
			errs = append(errs, err)
			continue
		}
		found.ReleasedAttachments = append(found.ReleasedAttachments, a)
	}
	for _, name := range links {
		if unknown[name] {
			found.UnknownVeths = append(found.UnknownVeths, name)
		}
	}
	return found, errors.Join(errs...)
}
