package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/manifest"
)

// policyCommand returns the `kith policy` command.
func (c console) policyCommand(f *clusterFlags) *cobra.Command {
	cmd := commandGroup(&cobra.Command{
		Use:   "policy",
		Short: "Evaluate, test and roll out network policies",
		Long: "Evaluate network policies and preview changes to them. With -f, lint, matrix and check read manifests and do not contact a\n" +
			"cluster. Without -f, they read the cluster of the current kubeconfig context.",
	}, c.policyMatrixCommand(f), c.policyCheckCommand(f), c.policyDiffCommand(f), c.policyDryRunCommand(f), c.policyApplyCommand(f))
	f.addNamespaceFlag(cmd)
	cmd.AddCommand(c.policyLintCommand(f), c.policySuggestCommand(f), c.policyConvertCommand(f))
	return cmd
}

// objectFlags select where the policies, pods and other objects are read from: manifest files or the cluster.
type objectFlags struct {
	cluster  *clusterFlags
	files    []string
	podCIDRs string
	output   formatFlag
}

// defaultPodCIDRs is the default of --pod-cidr. It is the pod range that kubeadm's and kind's examples use.
const defaultPodCIDRs = "10.244.0.0/16"

const filenameHelp = "Manifest `file`, directory (read recursively), or - for standard input; repeatable; at most 256 MiB per file"

func (f *objectFlags) register(cmd *cobra.Command, outputs ...string) {
	cmd.Flags().StringArrayVarP(&f.files, "filename", "f", nil, filenameHelp)
	cmd.Flags().StringVar(&f.podCIDRs, "pod-cidr", defaultPodCIDRs, "`CIDR` for the placeholder IPs of pods without status.podIP; one per IP family, comma-separated")
	f.output.register(cmd, outputs...)
	cmd.Args = f.addFileArgs
}

// addFileArgs treats positional arguments as additional files, so that -f policies/*.yaml works after shell expansion.
func (f *objectFlags) addFileArgs(_ *cobra.Command, args []string) error {
	f.files = append(f.files, args...)
	return nil
}

// usesCluster reports whether the objects come from the cluster, because no files were given.
func (f *objectFlags) usesCluster() bool { return len(f.files) == 0 }

// readObjects reads the objects from the files or the cluster, and prints any warnings about them to notes. If RBAC
// forbids reading the whole cluster, it reads only the namespaces listed in fallback.
func (f *objectFlags) readObjects(ctx context.Context, notes io.Writer, fallback ...string) (manifest.Manifests, error) {
	source, err := f.manifestSource(ctx, notes, fallback)
	if err != nil {
		return manifest.Manifests{}, err
	}
	if source.PodCIDRs, err = f.parsePodCIDRs(); err != nil {
		return manifest.Manifests{}, err
	}
	found, err := manifest.Read(source)
	if err != nil {
		return manifest.Manifests{}, err
	}
	for _, note := range found.Notes {
		fmt.Fprintln(notes, "note: "+note)
	}
	return found, nil
}

// parsePodCIDRs parses the value of --pod-cidr.
func (f *objectFlags) parsePodCIDRs() (all []netip.Prefix, err error) {
	for _, s := range strings.Split(f.podCIDRs, ",") {
		cidr, err := netip.ParsePrefix(strings.TrimSpace(s))
		if err != nil {
			return nil, fmt.Errorf("--pod-cidr %s: %w", f.podCIDRs, err)
		}
		all = append(all, cidr)
	}
	return all, nil
}

// namespace returns the default namespace. For manifest files it comes from -n only, and the kubeconfig is ignored.
func (f *objectFlags) namespace() (string, error) {
	if !f.usesCluster() {
		return cmp.Or(f.cluster.overrides.Context.Namespace, "default"), nil
	}
	namespace, err := f.cluster.namespace()
	if err != nil && !f.cluster.hasKubeconfig() {
		return "", fmt.Errorf("%w, or name manifests with -f", err)
	}
	return namespace, err
}

// nameResolver returns the resolver for names on the command line. For manifest files it does not use the cluster.
func (f *objectFlags) nameResolver() (r lookup.Resolver, err error) {
	if r.Namespace, err = f.namespace(); err == nil && f.usesCluster() {
		r.Client, err = f.cluster.connect()
	}
	return r, err
}

// manifestSource returns the files given with -f or, if there are none, a snapshot of the cluster's objects.
func (f *objectFlags) manifestSource(ctx context.Context, notes io.Writer, fallback []string) (manifest.Source, error) {
	source := manifest.Source{Paths: f.files, Stdin: os.Stdin}
	if f.usesCluster() {
		client, err := f.cluster.connect()
		if err != nil {
			return source, fmt.Errorf("%w, or name manifests with -f", err)
		}
		objects, err := client.Snapshot(ctx, fallback...)
		if err != nil {
			return source, err
		}
		for _, text := range objects.MissingPermissions {
			fmt.Fprintln(notes, "warning: not checked: "+text)
		}
		for _, kind := range kinds.Enforced() {
			if names, _ := client.Names(ctx, cluster.KithResource(kind.Name)); len(names) > 0 { // the CRD and the permission are optional
				fmt.Fprintf(notes, "note: %s are not evaluated; for %s, use kith why\n", kind.Plural, kind.Affects)
			}
		}
		source = manifest.LiveSource(objects.Manifests())
	}
	var err error
	if source.Namespace, err = f.namespace(); err != nil {
		return source, err
	}
	return source, checkNamespace(source.Namespace)
}

func checkNamespace(name string) error {
	if problems := validation.IsDNS1123Label(name); len(problems) > 0 {
		return fmt.Errorf("-n %s: %s", name, problems[0])
	}
	return nil
}
