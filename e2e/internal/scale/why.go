package scale

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

const (
	rowWhyCPU rowTitle = "kith why, %s: CPU s"
	rowWhyRSS rowTitle = "kith why, %s: peak RSS MiB"
)

func whyRows() (all []rowTitle) {
	for _, name := range []string{"pods", "IPs", "workloads", "unknown pod"} {
		all = append(all, rowWhyCPU.withVariant(name), rowWhyRSS.withVariant(name))
	}
	return all
}

// measureWhy runs "kith why" between pods on two simulated nodes. Those nodes have no agents, so it measures only
// reading and evaluating the API objects.
func (b *bench) measureWhy(ctx context.Context) error {
	kubeconfig := filepath.Join(b.Dir, "kubeconfig")
	err := clientcmd.WriteToFile(clientcmdapi.Config{
		Clusters:  map[string]*clientcmdapi.Cluster{"c": {Server: b.config.Host, CertificateAuthority: b.config.CAFile}},
		AuthInfos: map[string]*clientcmdapi.AuthInfo{"c": {Token: b.config.BearerToken}},
		Contexts:  map[string]*clientcmdapi.Context{"c": {Cluster: "c", AuthInfo: "c"}}, CurrentContext: "c",
	}, kubeconfig)
	if err != nil {
		return err
	}
	first, last := b.Agents, b.Nodes-1
	pod := func(node int) string {
		meta := podMeta(b.workloadAt(node, 0), fmt.Sprintf("%d-0", node))
		return meta.Namespace + "/" + meta.Name
	}
	deployment := func(node int) string { w := b.workloadAt(node, 0); return w.namespace + "/deploy/" + w.app }
	for _, c := range []struct{ name, from, to, want string }{
		{"pods", pod(first), pod(last), " ingress "},
		{"IPs", podIP(first, 0), podIP(last, 0), pod(last)},
		{"workloads", deployment(first), deployment(last), " ingress "},
		{"unknown pod", pod(first), strings.TrimSuffix(pod(last), "0"), "did you mean " + pod(last)},
	} {
		cmd := exec.CommandContext(ctx, cmp.Or(b.CLI, filepath.Join(b.Bin, "kith")), "why", "--kubeconfig", kubeconfig, c.from, c.to+":8080")
		out, peak, err := runCLI(cmd)
		if err != nil {
			return err
		}
		if !strings.Contains(out, c.want) {
			return fmt.Errorf("%s did not print %q: %s", cmd, c.want, out)
		}
		b.results.add(rowWhyCPU.withVariant(c.name), (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds())
		b.results.add(rowWhyRSS.withVariant(c.name), peak)
	}
	return nil
}

// runCLI runs a command, and returns its output and peak RSS in MiB. It polls VmHWM in /proc, because the ru_maxrss of
// a child also counts the parent's memory from before the exec.
func runCLI(cmd *exec.Cmd) (output string, peak float64, err error) {
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		return "", 0, err
	}
	for ; err == nil; time.Sleep(time.Millisecond) {
		var now float64
		now, err = process{cmd}.memoryMiB("VmHWM") // fails once the process has exited
		peak = max(peak, now)
	}
	_ = cmd.Wait() // ignore the error: kith why reports its verdict in the exit code, and the caller checks the output
	return out.String(), peak, nil
}
