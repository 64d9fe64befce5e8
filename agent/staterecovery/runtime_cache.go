package staterecovery

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/kithnet/kith/cni"
)

// RuntimeCacheDir is where the agent's container mounts the node's /var/lib/cni.
const RuntimeCacheDir = "/host/var/lib/cni"

// maxCacheFileBytes is the size above which a cache file is skipped. It leaves room for the pod's annotations, which
// containerd includes in the file.
const maxCacheFileBytes = 4 << 20

// cachedResult is the format "cniCacheV1" of libcni (cachedInfo in libcni/api.go). The runtime writes one such file
// after each successful ADD, and deletes it after the DEL.
type cachedResult struct {
	ContainerID, IfName, NetworkName string
	Config                           []byte
	CNIArgs                          [][2]string
	Result                           struct {
		Interfaces []struct{ Name, Sandbox string }
		IPs        []struct {
			Interface *int
			Address   netip.Prefix
		}
	}
}

// readRuntimeCache returns the attachments that the runtime has cached, by the name that their host-side veth has if
// Kith created them. It skips unusable files, because the cache belongs to other software and may be damaged too.
func readRuntimeCache(dir string) map[string]cni.Attachment {
	all := map[string]cni.Attachment{}
	// containerd and CRI-O use the first directory, and cri-dockerd uses the second.
	for _, results := range []string{filepath.Join(dir, "results"), filepath.Join(dir, "cache", "results")} {
		entries, _ := os.ReadDir(results)
		for _, e := range entries {
			if info, err := e.Info(); err != nil || !info.Mode().IsRegular() || info.Size() > maxCacheFileBytes {
				continue
			}
			data, _ := os.ReadFile(filepath.Join(results, e.Name()))
			if a, ok := parseCachedResult(data); ok {
				all[a.HostInterface] = a
			}
		}
	}
	return all
}

// parseCachedResult returns the attachment in a file of the runtime's cache, without its MTU.
func parseCachedResult(data []byte) (cni.Attachment, bool) {
	var c cachedResult
	if json.Unmarshal(data, &c) != nil {
		return cni.Attachment{}, false
	}
	args := map[string]string{}
	for _, pair := range c.CNIArgs {
		args[pair[0]] = pair[1]
	}
	if !bytes.Contains(c.Config, []byte(`"kith-cni"`)) {
		c.NetworkName = "kith" // the runtime called a plugin such as Multus, which delegated to Kith's own network
	}
	a := cni.NewAttachment(cni.Request{
		Key:    cni.Key{ContainerID: c.ContainerID, IfName: c.IfName},
		Pod:    cni.Pod{Namespace: args["K8S_POD_NAMESPACE"], Name: args["K8S_POD_NAME"], UID: args["K8S_POD_UID"]},
		Config: cni.NetConf{Name: c.NetworkName},
	}, 0)
	a.Complete = true
	for i, link := range c.Result.Interfaces {
		if link.Name != a.IfName || link.Sandbox == "" {
			continue
		}
		a.Netns = link.Sandbox
		for _, ip := range c.Result.IPs {
			if addr := ip.Address.Addr(); ip.Interface != nil && *ip.Interface == i && addr.IsValid() && !slices.Contains(a.Addresses, addr) {
				a.Addresses = append(a.Addresses, addr)
			}
		}
	}
	return a, a.Validate() == nil && a.Pod.Namespace != "" && a.Pod.Name != "" && len(a.Addresses) > 0
}
