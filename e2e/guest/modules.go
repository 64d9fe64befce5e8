package guest

import (
	"bytes"
	"context"
	"debug/elf"
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// preloadedModules are loaded at boot, with their dependencies. A module that is built into the kernel is skipped, and
// an unknown one is an error.
var preloadedModules = []string{
	"crc32c_generic", "wireguard", "tun", "veth", "dummy", "bridge", "vxlan", "sctp", "sch_netem", "ifb", "sch_ingress", "cls_u32", "act_mirred",
	"nf_tables", "nf_conntrack", "nf_conntrack_netlink", "nft_ct", "nft_nat", "nft_masq", "nft_redir", "nft_chain_nat",
	"nft_reject_inet", "nft_fib_inet", "nft_limit", "nft_log", "nfnetlink_log", "nft_numgen", "ip_vs", "ip_vs_rr",
	"nft_compat", "ipt_rpfilter", "ip6t_rpfilter", "nft_reject_ipv4", "nft_reject_ipv6", "nft_socket",
}

// kernelModule is a decompressed kernel module that is ready to load.
type kernelModule struct {
	name string
	data []byte
}

// moduleSet indexes the modules in the unpacked tree of one kernel release.
type moduleSet struct {
	paths   map[string]string
	builtin map[string]bool
}

func openModules(root string) (*moduleSet, error) {
	set := &moduleSet{paths: map[string]string{}, builtin: map[string]bool{}}
	list, err := os.ReadFile(filepath.Join(root, "modules.builtin"))
	if err != nil {
		return nil, fmt.Errorf("kernel modules: %w", err)
	}
	for path := range strings.FieldsSeq(string(list)) {
		set.builtin[moduleName(path)] = true
	}
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && strings.Contains(entry.Name(), ".ko") {
			set.paths[moduleName(path)] = path
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("kernel modules: %w", err)
	}
	return set, nil
}

// moduleName converts a module's file path to its name in the kernel.
func moduleName(path string) string {
	name, _, _ := strings.Cut(filepath.Base(path), ".ko")
	return strings.ReplaceAll(name, "-", "_")
}

// resolve reads the named modules and their dependencies, and returns each once, in load order.
func (s *moduleSet) resolve(ctx context.Context, names []string) ([]kernelModule, error) {
	var order []kernelModule
	seen := map[string]bool{}
	var visit func(name string) error
	visit = func(name string) error {
		if seen[name] || s.builtin[name] {
			return nil
		}
		seen[name] = true
		path, ok := s.paths[name]
		if !ok {
			return fmt.Errorf("module %s: not in this kernel", name)
		}
		data, err := readModule(ctx, path)
		if err != nil {
			return fmt.Errorf("module %s: %w", name, err)
		}
		needs, err := moduleDependencies(data)
		if err != nil {
			return fmt.Errorf("module %s: %w", name, err)
		}
		for _, need := range needs {
			if err := visit(need); err != nil {
				return err
			}
		}
		order = append(order, kernelModule{name: name, data: stripSignature(data)})
		return nil
	}
	for _, name := range names {
		if err := visit(name); err != nil {
			return nil, err
		}
	}
	return order, nil
}

func readModule(ctx context.Context, path string) ([]byte, error) {
	if !strings.HasSuffix(path, ".xz") {
		return os.ReadFile(path)
	}
	out, err := exec.CommandContext(ctx, "xz", "-dc", path).Output()
	if err != nil {
		return nil, fmt.Errorf("decompress %s: %w", path, err)
	}
	return out, nil
}

// moduleDependencies returns the "depends" list of a module's .modinfo section.
func moduleDependencies(data []byte) ([]string, error) {
	file, err := elf.NewFile(bytes.NewReader(data))
	if err != nil {
		return nil, fmt.Errorf("read module: %w", err)
	}
	section := file.Section(".modinfo")
	if section == nil {
		return nil, fmt.Errorf("read module: no .modinfo section")
	}
	info, err := section.Data()
	if err != nil {
		return nil, fmt.Errorf("read module: %w", err)
	}
	for field := range bytes.SplitSeq(info, []byte{0}) {
		if list, ok := bytes.CutPrefix(field, []byte("depends=")); ok && len(list) > 0 {
			names := strings.Split(strings.ReplaceAll(string(list), "-", "_"), ",")
			slices.Sort(names)
			return names, nil
		}
	}
	return nil, nil
}

const signatureMagic = "~Module signature appended~\n"

// stripSignature removes an appended module signature, because verifying it takes an emulated CPU a large fraction of a
// second.
func stripSignature(data []byte) []byte {
	const trailer = 12
	body, ok := bytes.CutSuffix(data, []byte(signatureMagic))
	if !ok || len(body) < trailer {
		return data
	}
	size := int(binary.BigEndian.Uint32(body[len(body)-4:]))
	if size < 0 || size > len(body)-trailer {
		return data
	}
	return body[:len(body)-trailer-size]
}
