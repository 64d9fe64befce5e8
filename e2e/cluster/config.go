package cluster

import (
	"embed"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/template"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/node"
)

//go:embed files
var templateFiles embed.FS

const nodeSearchPath = node.BinDir + ":/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// templateValues are the values for the templates in the files directory.
type templateValues struct {
	Bin, Etc, ClusterCIDR    string
	Proxy                    Proxy
	DNS                      netip.Addr
	PauseImage, CoreDNSImage string
	BusyboxImage             string
	Kubernetes               string // the minor release; empty for the default
	K3sDir                   string // empty unless the profile is K3s
}

func (c *Cluster) renderTemplate(w io.Writer, name string) error {
	if name == "containerd.toml" && c.Set.ContainerdV1 {
		name = "containerd-v1.toml"
	}
	t, err := template.ParseFS(templateFiles, "files/"+name)
	if err != nil {
		return err
	}
	dns := c.serviceCIDRs()[0].Addr()
	for range 10 {
		dns = dns.Next()
	}
	values := templateValues{
		Bin: node.BinDir, Etc: node.ConfigDir, ClusterCIDR: joinWithCommas(c.PodCIDRs()), Proxy: c.Proxy, DNS: dns,
		PauseImage: artifacts.PauseImage, CoreDNSImage: artifacts.CoreDNSImage, BusyboxImage: artifacts.BusyboxImage,
		Kubernetes: c.Variant.Kubernetes,
	}
	if c.Profile == K3s {
		values.K3sDir = K3sDataDir
	}
	return t.Execute(w, values)
}

func joinWithCommas[T fmt.Stringer](list []T) string {
	var s []string
	for _, v := range list {
		s = append(s, v.String())
	}
	return strings.Join(s, ",")
}

// writeNode writes a node's configuration files and returns the path of its node.Config.
func (c *Cluster) writeNode(n Node) (string, error) {
	dir := c.NodeDir(n.Name)
	etc := filepath.Join(dir, "etc")
	if err := os.MkdirAll(etc, 0o755); err != nil {
		return "", err
	}
	names := []string{"containerd.toml", "kubelet.yaml", "kube-proxy.yaml", auditPolicyFile}
	if c.Profile == K3s {
		names = append(names, k3sScript)
	}
	for _, name := range names {
		var b strings.Builder
		if err := c.renderTemplate(&b, name); err != nil {
			return "", err
		}
		if err := os.WriteFile(filepath.Join(etc, name), []byte(b.String()), 0o644); err != nil {
			return "", err
		}
	}
	// An empty resolv.conf means no upstream DNS server, so only cluster names resolve.
	if err := os.WriteFile(filepath.Join(etc, "resolv.conf"), nil, 0o644); err != nil {
		return "", err
	}
	if err := c.copySecrets(n, etc); err != nil {
		return "", err
	}
	if c.KonnectivityServer != "" && n.Name == c.Members[0].Name {
		if err := c.writeKonnectivityFiles(etc); err != nil {
			return "", err
		}
	}
	// Only the first boot installs the plugins. After that the directory is the node's state, which a reboot keeps.
	if firstBoot := n.Process == (Process{}); firstBoot && c.CNI == None {
		if err := os.CopyFS(filepath.Join(dir, "cni-bin"), os.DirFS(c.Set.CNI())); err != nil {
			return "", fmt.Errorf("reference CNI plugins: %w", err)
		}
	}
	path := filepath.Join(dir, "node.json")
	return path, c.nodeConfig(n).Save(path)
}

func (c *Cluster) copySecrets(n Node, etc string) error {
	secrets := []string{"ca.crt", "kube-proxy.conf", n.Name + ".conf"}
	if n.Name == c.Members[0].Name {
		entries, err := os.ReadDir(c.pkiDir())
		if err != nil {
			return err
		}
		for _, e := range entries {
			secrets = append(secrets, e.Name())
		}
	}
	for _, s := range secrets {
		content, err := os.ReadFile(filepath.Join(c.pkiDir(), s))
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(etc, s), content, 0o600); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) nodeConfig(n Node) node.Config {
	config := node.Config{
		Name: n.Name, Netns: filepath.Join(netnsDir, n.Name), Dir: c.NodeDir(n.Name), Bin: c.Set.Bin(),
		Images: []string{c.Set.Images(), c.imageDir()},
	}
	for _, m := range c.Members {
		for _, a := range m.Addresses {
			config.Hosts = append(config.Hosts, a.String()+" "+m.Name)
		}
	}
	etc := func(name string) string { return filepath.Join(node.ConfigDir, name) }
	config.Services = append(config.Services, node.Service{Name: "containerd", Args: []string{"containerd", "-c", etc("containerd.toml")}})
	if n.Name == c.Members[0].Name {
		config.Services = slices.Concat(config.Services, c.konnectivityServices(), c.controlPlane())
	}
	config.Services = append(config.Services,
		node.Service{Name: "kubelet", Args: []string{"node", "boot", "kubelet",
			"--config=" + etc("kubelet.yaml"), "--kubeconfig=" + etc(n.Name+".conf"), "--hostname-override=" + n.Name,
			"--node-ip=" + joinWithCommas(n.Addresses), "--root-dir=/var/lib/kubelet", "--node-labels=" + c.nodeLabels(n),
			// Nothing reads the container statistics, so collect them rarely.
			"--housekeeping-interval=1m"}},
		node.Service{Name: "kube-proxy", Args: []string{"kube-proxy", "--config=" + etc("kube-proxy.yaml"), "--hostname-override=" + n.Name}},
	)
	if c.Profile == K3s {
		config.Services = c.k3sServices(n, config.Services)
	}
	return config
}

func (c *Cluster) nodeLabels(n Node) string {
	if n.Name == c.Members[0].Name {
		return "kith.network/e2e=control-plane"
	}
	if n.NAT != "" {
		return "kith.network/e2e=worker,kith.network/site=" + n.Name
	}
	return "kith.network/e2e=worker"
}

// datastore returns the service of etcd or kine, and the interval at which the API server compacts its history. Both
// run without fsync, because the data is disposable.
func (c *Cluster) datastore() (service node.Service, compactionInterval string) {
	if c.Variant.Datastore == artifacts.Kine {
		// By default, kine keeps five minutes and 1,000 revisions, so a short test would never see a compaction.
		return node.Service{Name: "kine", Args: []string{"kine", "--listen-address=127.0.0.1:2379", "--metrics-bind-address=0", "--compact-min-retain=0",
			"--endpoint=sqlite:///var/lib/etcd/state.db?_journal_mode=WAL&_busy_timeout=30000&_synchronous=OFF&_txlock=immediate"}}, "10s"
	}
	return node.Service{Name: "etcd", Args: []string{"etcd", "--data-dir=/var/lib/etcd", "--unsafe-no-fsync",
		"--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379", "--listen-peer-urls=http://127.0.0.1:2380"}}, "5m"
}

// controlPlane returns the additional services of the first node.
func (c *Cluster) controlPlane() []node.Service {
	pki := func(name string) string { return filepath.Join(node.ConfigDir, name) }
	asClient := func(name string) []string {
		conf := pki(name + ".conf")
		return []string{"--kubeconfig=" + conf, "--authentication-kubeconfig=" + conf, "--authorization-kubeconfig=" + conf,
			"--bind-address=127.0.0.1", "--leader-elect=false"}
	}
	services := "--service-cluster-ip-range=" + joinWithCommas(c.serviceCIDRs())
	nodeMask := "--node-cidr-mask-size-ipv4=26"
	if c.Stack == IPv6 {
		nodeMask = "--node-cidr-mask-size-ipv6=64"
	}
	datastore, compactionInterval := c.datastore()
	return []node.Service{
		datastore,
		{Name: "kube-apiserver", Args: append([]string{"kube-apiserver", services, "--etcd-compaction-interval=" + compactionInterval,
			"--advertise-address=" + c.apiAddress().String(), fmt.Sprintf("--secure-port=%d", apiPort), "--etcd-servers=http://127.0.0.1:2379",
			"--client-ca-file=" + pki("ca.crt"), "--tls-cert-file=" + pki("apiserver.crt"), "--tls-private-key-file=" + pki("apiserver.key"),
			"--kubelet-client-certificate=" + pki("apiserver-kubelet-client.crt"), "--kubelet-client-key=" + pki("apiserver-kubelet-client.key"),
			"--kubelet-preferred-address-types=InternalIP,Hostname",
			"--service-account-issuer=https://kubernetes.default.svc.cluster.local",
			"--service-account-key-file=" + pki("sa.pub"), "--service-account-signing-key-file=" + pki("sa.key"),
			"--requestheader-client-ca-file=" + pki("front-proxy-ca.crt"), "--proxy-client-cert-file=" + pki("front-proxy-client.crt"),
			"--proxy-client-key-file=" + pki("front-proxy-client.key"), "--requestheader-allowed-names=front-proxy-client",
			"--requestheader-extra-headers-prefix=X-Remote-Extra-", "--requestheader-group-headers=X-Remote-Group",
			"--requestheader-username-headers=X-Remote-User",
			"--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction", "--allow-privileged=true"}, slices.Concat(c.auditFlags(), c.konnectivityFlags())...)},
		{Name: "kube-controller-manager", Args: append([]string{"kube-controller-manager", services,
			"--allocate-node-cidrs=true", "--cluster-cidr=" + joinWithCommas(c.PodCIDRs()), nodeMask, "--use-service-account-credentials=true",
			"--root-ca-file=" + pki("ca.crt"), "--service-account-private-key-file=" + pki("sa.key"),
			"--cluster-signing-cert-file=" + pki("ca.crt"), "--cluster-signing-key-file=" + pki("ca.key")}, asClient("controller-manager")...)},
		{Name: "kube-scheduler", Args: append([]string{"kube-scheduler"}, asClient("scheduler")...)},
	}
}
