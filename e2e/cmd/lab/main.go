// Command lab manages the local test cluster, whose Kubernetes nodes run in Linux namespaces on this machine.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
)

const usage = `usage: lab [flags] COMMAND [flags]

  up                     bring the cluster up (-nodes, -cni, -stack, -proxy, -topology, -profile, -programs, -kubernetes, -datastore, -open)
  down                   take it down
  kubeconfig             print the path of its kubeconfig
  kubectl ARGUMENTS      run the matching kubectl against it
  exec NODE COMMAND...   run a command inside a node
  outside COMMAND...     run a command on the host outside the cluster
  proxy MODE             start kube-proxy again in another mode: nftables or iptables
  k3s-policies on|off    start or stop the network policy controller of the k3s profile
  load ARCHIVE           load an image archive into all nodes
  install                build the image of Kith, load it, apply deploy/kith.yaml, wait
  restart NODE           power-cycle a node
  cut NODE, heal NODE    take a node off the underlay, put it back
  etcd-snapshot          save etcd's data, then advance its revision
  etcd-restore           restore that data without a revision bump, and restart Kubernetes but no pod
  capture                count the packets on every underlay link until interrupted (-for)
  rehearse               check that this machine can run a cluster, with one empty node
  artifacts [NAME...]    only build what clusters are made of, or the artifacts named

flags:
`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err := run(ctx, os.Args[1:])
	// Only a bare ExitError comes from the user's own command, which has already printed its message.
	exit, isUsersCommand := err.(*exec.ExitError)
	switch {
	case isUsersCommand && exit.ExitCode() > 0:
		os.Exit(exit.ExitCode())
	case err != nil:
		fmt.Fprintln(os.Stderr, "lab:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("lab", flag.ContinueOnError)
	flags.Usage = func() { fmt.Fprint(flags.Output(), usage); flags.PrintDefaults() }
	l := labCLI{}
	flags.StringVar(&l.spec.Name, "name", "lab", "name of the cluster")
	flags.IntVar(&l.spec.Nodes, "nodes", 3, "number of nodes")
	cni := flags.String("cni", string(cluster.None), "kith or none")
	stack := flags.String("stack", string(cluster.IPv4), "ipv4, ipv6, dual or dual-ipv6")
	proxy := flags.String("proxy", "", "kube-proxy's mode: nftables or iptables (default nftables, or iptables with -profile k3s or -kubernetes 1.30)")
	profile := flags.String("profile", "", "k3s to imitate the processes, directories and add-ons of that distribution")
	flags.StringVar(&l.spec.Variant.Kubernetes, "kubernetes", "", fmt.Sprintf("Kubernetes release: %s (default %s; older ones need micromamba)",
		strings.Join(artifacts.KubernetesMinors(), ", "), artifacts.KubernetesVersion))
	flags.StringVar(&l.programs, "programs", pinnedPrograms, "pinned to compile the tests' versions, or demo to prefer packaged programs, as the demo does")
	datastore := flags.String("datastore", string(artifacts.Etcd), "etcd, or kine for SQLite with a compaction every ten seconds")
	topology := flags.String("topology", string(cluster.Flat), "flat, or nat for hubs and sites behind NAT routers")
	flags.BoolVar(&l.spec.Open, "open", false, "let packets for other networks reach this machine, which may forward them")
	flags.DurationVar(&l.captureDuration, "for", 0, "how long to capture; 0: until interrupted")
	if err := flags.Parse(args); err != nil {
		return err
	}
	command := flags.Arg(0)
	if command == "" {
		flags.Usage()
		return errors.New("no command given")
	}
	rest := flags.Args()[1:]
	// The arguments of kubectl, exec and outside belong to another program, so they are not parsed as flags.
	if command != "kubectl" && command != "exec" && command != "outside" {
		if err := flags.Parse(rest); err != nil {
			return err
		}
		rest = flags.Args()
	}
	if os.Geteuid() != 0 {
		return errors.New("namespaces and mounts need root")
	}
	l.spec.CNI = cluster.CNI(*cni)
	l.spec.Stack = cluster.Stack(*stack)
	l.spec.Proxy = cluster.Proxy(*proxy)
	l.spec.Profile = cluster.Profile(*profile)
	l.spec.Topology = cluster.Topology(*topology)
	l.spec.Variant.Datastore = artifacts.Datastore(*datastore)
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	l.builder, l.runDir = builder, filepath.Join(builder.Cache, "run")
	return l.runCommand(ctx, command, rest)
}
