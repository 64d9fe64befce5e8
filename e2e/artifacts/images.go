package artifacts

import (
	"context"
	"fmt"
	"os/exec"
	"slices"

	"github.com/kithnet/kith/e2e/image"
)

// Image returns the path of an image archive, building it if it is not cached. The names are:
//   - pause, coredns, agnhost, busybox and flows, for general use
//   - conformance, for upstream's ClusterNetworkPolicy suite
//   - network-specs, for Kubernetes' [sig-network] specs
//   - kubernetes and etcd, for clusters whose control plane runs in containers
//   - netpol and kube-router, which package peers compares with Kith
//   - flannel, for the migration tests
//   - tcpend, for the tests of how connections end
func (b *Builder) Image(ctx context.Context, name string) (string, error) {
	if usePrebuilt() {
		return b.prebuiltPath(prebuiltImages, name+".tar")
	}
	unlock, err := b.lock()
	if err != nil {
		return "", err
	}
	defer unlock()
	return b.imageLocked(ctx, name)
}

func (b *Builder) imageLocked(ctx context.Context, name string) (string, error) {
	describe, ok := map[string]func(context.Context) (image.Image, error){
		"pause": b.pauseImage, "coredns": b.corednsImage, "agnhost": b.agnhostImage, "tcpend": b.tcpEndImage,
		"busybox": b.busyboxImage, "flows": b.flowsImage, "conformance": b.conformanceImage, "kubernetes": b.kubernetesImage, "etcd": b.etcdImage,
		"netpol": b.netpolImage, "kube-router": b.kubeRouterImage, "flannel": b.flannelImage, "network-specs": b.networkSpecsImage,
	}[name]
	if !ok {
		return "", fmt.Errorf("no image is called %q", name)
	}
	img, err := describe(ctx)
	if err != nil {
		return "", fmt.Errorf("image %s: %w", name, err)
	}
	return b.buildCached(name+".tar", cacheKey(fmt.Sprintf("%+v", img)), func(out string) error { return image.Write(out, img) })
}

func (b *Builder) pauseImage(ctx context.Context) (image.Image, error) {
	pause, err := b.programLocked(ctx, "pause")
	return image.Image{Names: []string{PauseImage}, Entrypoint: []string{"/pause"}, User: "65535:65535",
		Files: []image.File{{Path: "/pause", Source: pause}}}, err
}

func (b *Builder) corednsImage(ctx context.Context) (image.Image, error) {
	coredns, err := b.programLocked(ctx, "coredns")
	return image.Image{Names: []string{CoreDNSImage}, Entrypoint: []string{"/coredns"},
		Files: []image.File{{Path: "/coredns", Source: coredns}}}, err
}

func (b *Builder) etcdImage(ctx context.Context) (image.Image, error) {
	etcd, err := b.programLocked(ctx, "etcd")
	return image.Image{Names: []string{"registry.k8s.io/etcd:" + EtcdImageTag}, Files: []image.File{
		{Path: "/usr/local/bin/etcd", Source: etcd}, {Path: "/var/lib/etcd", Dir: true}}}, err
}

func (b *Builder) busyboxImage(ctx context.Context) (image.Image, error) {
	files, err := b.userlandFiles(ctx)
	return image.Image{Names: []string{BusyboxImage}, Cmd: []string{"sh"}, Files: files}, err
}

func (b *Builder) flowsImage(ctx context.Context) (image.Image, error) {
	flows, err := b.programLocked(ctx, "flows")
	return image.Image{Names: []string{FlowsImage}, Entrypoint: []string{"/flows"},
		Files: []image.File{{Path: "/flows", Source: flows}}}, err
}

func (b *Builder) tcpEndImage(ctx context.Context) (image.Image, error) {
	program, err := b.programLocked(ctx, "tcpend")
	return image.Image{Names: []string{TCPEndImage}, Entrypoint: []string{"/tcpend"},
		Files: []image.File{{Path: "/tcpend", Source: program}}}, err
}

// kubernetesImage describes one image for the four commands that kubeadm runs in containers.
func (b *Builder) kubernetesImage(ctx context.Context) (image.Image, error) {
	kubeadm, err := b.programLocked(ctx, "kubeadm")
	if err != nil {
		return image.Image{}, err
	}
	version, err := KubeadmVersion(ctx, kubeadm)
	if err != nil {
		return image.Image{}, err
	}
	userland, err := b.userlandFiles(ctx, "nft", "conntrack")
	if err != nil {
		return image.Image{}, err
	}
	iptables, err := iptablesFiles(ctx)
	if err != nil {
		return image.Image{}, err
	}
	img := image.Image{Files: slices.Concat(userland, iptables, []image.File{{Path: "/run", Dir: true}})}
	firstCommand := map[string]string{} // by source, so that the image has a multi-call binary once
	for _, command := range []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy"} {
		source, err := b.programLocked(ctx, command)
		if err != nil {
			return image.Image{}, err
		}
		file := image.File{Path: "/usr/local/bin/" + command, Link: firstCommand[source]}
		if file.Link == "" {
			file.Source = source
			firstCommand[source] = command
		}
		img.Files = append(img.Files, file)
		img.Names = append(img.Names, "registry.k8s.io/"+command+":"+version)
	}
	return img, nil
}

func (b *Builder) netpolImage(ctx context.Context) (image.Image, error) {
	netpol, err := b.programLocked(ctx, "netpol")
	return image.Image{Names: []string{KubeNetworkPoliciesImage}, Cmd: []string{"/bin/netpol"},
		Files: []image.File{{Path: "/bin/netpol", Source: netpol}}}, err
}

// kubeRouterImage describes an image that contains only kube-router. The container must mount the node's /usr to get
// iptables and ipset.
func (b *Builder) kubeRouterImage(ctx context.Context) (image.Image, error) {
	if err := b.EnsurePackages(ctx, "ipset"); err != nil {
		return image.Image{}, err
	}
	router, err := b.programLocked(ctx, "kube-router")
	return image.Image{Names: []string{KubeRouterImage}, Entrypoint: []string{"/kube-router"}, Files: programWithUsrMount("/kube-router", router)}, err
}

// flannelImage describes an image that contains only cmd/flanneld. The container must mount the node's /usr to get
// iptables and the C library.
func (b *Builder) flannelImage(ctx context.Context) (image.Image, error) {
	flanneld, err := b.programLocked(ctx, "flanneld")
	return image.Image{Names: []string{FlannelImage}, Files: programWithUsrMount("/opt/bin/flanneld", flanneld)}, err
}

// programWithUsrMount returns the image files for one program, a mount point /usr, and the usual symbolic links into
// /usr.
func programWithUsrMount(path, source string) []image.File {
	files := []image.File{{Path: path, Source: source}, {Path: "/usr", Dir: true}}
	for _, dir := range []string{"/bin", "/sbin", "/lib", "/lib64"} {
		files = append(files, image.File{Path: dir, Link: "usr" + dir})
	}
	return files
}

// agnhostImage describes an image with the name and files of Kubernetes' agnhost image, because the upstream test
// suites depend on both. /agnhost is the faster front end from cmd/agnhost, which wraps upstream's program.
func (b *Builder) agnhostImage(ctx context.Context) (image.Image, error) {
	program := "agnhost"
	if b.kubernetesRelease != nil {
		program = "agnhost-subset" // the whole program would compile much of Kubernetes after all
	}
	agnhost, err := b.programLocked(ctx, program)
	if err != nil {
		return image.Image{}, err
	}
	front, err := b.programLocked(ctx, "agnhost-front")
	if err != nil {
		return image.Image{}, err
	}
	files, err := b.userlandFiles(ctx, "curl", "ss", "nc", "dig", "nslookup")
	if err != nil {
		return image.Image{}, err
	}
	certificate, err := b.buildCached("localhost.pem", cacheKey(), writeLocalhostCertificate)
	if err != nil {
		return image.Image{}, err
	}
	files = append(files,
		image.File{Path: "/agnhost", Source: front},
		image.File{Path: "/agnhost-upstream", Source: agnhost},
		image.File{Path: "/agnhost-2", Link: "agnhost"},
		image.File{Path: "/uploads", Dir: true},
		image.File{Path: "/localhost.crt", Source: certificate},
		image.File{Path: "/localhost.key", Source: certificate},
		image.File{Path: "/etc/nsswitch.conf", Text: "hosts: files dns\n"},
		image.File{Path: "/etc/passwd", Text: "root:x:0:0:root:/root:/bin/sh\nuser-defined-in-image:x:1000:1000::/:/bin/sh\n"},
		image.File{Path: "/etc/group", Text: "root:x:0:\nuser-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n"},
	)
	return image.Image{Names: []string{AgnhostImage}, Entrypoint: []string{"/agnhost"}, Cmd: []string{"pause"}, Files: files}, nil
}

// conformanceImage is the agnhost image as upstream's ClusterNetworkPolicy suite expects it: under an older tag, and
// with /bin/bash.
func (b *Builder) conformanceImage(ctx context.Context) (image.Image, error) {
	img, err := b.agnhostImage(ctx)
	img.Names, img.Files = []string{ConformanceImage}, append(img.Files, image.File{Path: "/bin/bash", Link: "/bin/sh"})
	return img, err
}

// userlandFiles returns the files of a small userland: a shell, some busybox applets, and the given host programs with
// their libraries. /bin/sh is dash, because busybox's shell would run its own nc applet, which lacks UDP, instead of
// the nc in PATH.
func (b *Builder) userlandFiles(ctx context.Context, programs ...string) ([]image.File, error) {
	if err := b.EnsurePackages(ctx, NodePackages()...); err != nil {
		return nil, err
	}
	var paths []string
	for _, p := range append([]string{"dash"}, programs...) {
		path, err := exec.LookPath(p)
		if err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	files, err := image.WithSharedLibraries(ctx, paths...)
	if err != nil {
		return nil, err
	}
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		return nil, err
	}
	files = append(files, image.File{Path: "/bin/busybox", Source: busybox}, image.File{Path: "/bin/sh", Link: paths[0]})
	for _, applet := range []string{"ls", "cat", "ip", "ping", "sleep", "mkdir", "grep", "env", "id", "hostname", "ps",
		"mount", "date", "head", "tail", "wc", "tr", "sed", "awk", "seq", "timeout", "httpd", "wget"} {
		files = append(files, image.File{Path: "/bin/" + applet, Link: "/bin/busybox"})
	}
	return files, nil
}
