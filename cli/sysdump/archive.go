package sysdump

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
)

// readme is the content of README.txt, the first file of an archive.
const readme = `This archive was created by "kith sysdump". All files are text.

missing.txt         items that could not be collected, with the reason
status.txt          output of "kith status"; see also status-matrix.txt (--matrix) and status.json
versions.txt        client and agent versions
nodes/NODE/         the state of one node:
  log-*.txt           container logs; -previous is from before the last restart, -standby from the DaemonSet kith-wireguard
  table.txt           Kith's nftables rules and their counters
  peers.txt           WireGuard peers, without private or preshared keys
  links.txt, routes.txt, neighbours.txt, settings.txt, counters.txt, system.txt
  firewalls.txt       other firewalls' tables and chains, without their rules
  pods.json           pod interfaces and IP addresses
  flows.json          the most recent flow records
  metrics.txt, goroutines.txt
cluster/            selected fields of the objects on which policies depend; "kith policy matrix -f cluster/" reads them
kith/               Kith's own objects: configuration, DaemonSet, pods, Events, admission policies

Not collected: private keys, preshared keys, gossip keys, Secrets, environment variables, volumes, and annotations other
than Kith's.

Review before sharing: the names, labels and IP addresses of pods, nodes and Services; flow records; policies, including their
CIDRs and domain names; and the logs of Kith's containers. You can edit or delete any file and repack the archive with tar.
`

// Archive is a sysdump tarball that is being written. It is safe for concurrent use.
type Archive struct {
	rootDir   string
	version   string // the CLI's version
	createdAt time.Time
	warnings  io.Writer

	mu         sync.Mutex
	file       *os.File
	gzipWriter *gzip.Writer
	tar        *tar.Writer
	fileCount  int
	missing    []string
	writeErr   error
}

// Create creates an archive at path, by default kith-sysdump-TIME.tar.gz. Items that cannot be collected are reported
// to warnings.
func Create(path, version string, warnings io.Writer) (*Archive, error) {
	now := time.Now()
	rootDir := "kith-sysdump-" + now.Format("20060102-150405")
	path, err := filepath.Abs(cmp.Or(path, rootDir+".tar.gz"))
	if err != nil {
		return nil, err
	}
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	zip := gzip.NewWriter(file)
	a := &Archive{rootDir: rootDir, version: version, createdAt: now, warnings: warnings, file: file, gzipWriter: zip, tar: tar.NewWriter(zip)}
	a.writeFileLocked("README.txt", []byte(readme))
	return a, nil
}

// Path returns the absolute path of the archive.
func (a *Archive) Path() string { return a.file.Name() }

// addFile adds a file to the archive.
func (a *Archive) addFile(name string, text []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.fileCount++
	a.writeFileLocked(name, text)
}

func (a *Archive) writeFileLocked(name string, text []byte) {
	if a.writeErr != nil {
		return
	}
	a.writeErr = a.tar.WriteHeader(&tar.Header{Name: a.rootDir + "/" + name, Mode: 0o644, Size: int64(len(text)), ModTime: a.createdAt})
	if a.writeErr == nil {
		_, a.writeErr = a.tar.Write(text)
	}
}

// noteMissing records and prints that an item could not be collected.
func (a *Archive) noteMissing(what string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	line := fmt.Sprintf("%s: %v", what, err)
	a.missing = append(a.missing, line)
	fmt.Fprintln(a.warnings, "missing:", line)
}

// Close completes the archive. It deletes the file and returns an error if ctx is done, a write failed, or nothing was
// collected.
func (a *Archive) Close(ctx context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	text := "Nothing is missing.\n"
	if len(a.missing) > 0 {
		text = strings.Join(a.missing, "\n") + "\n"
	}
	a.writeFileLocked("missing.txt", []byte(text))
	err := errors.Join(a.writeErr, a.tar.Close(), a.gzipWriter.Close(), a.file.Close())
	switch {
	case ctx.Err() != nil:
		err = errors.New("interrupted before the archive was complete")
	case err != nil:
		err = fmt.Errorf("write %s: %w", a.file.Name(), err)
	case a.fileCount == 0:
		err = errors.New("nothing could be collected: on a node, kith sysdump --local works without the API server")
	}
	if err != nil {
		return errors.Join(err, os.Remove(a.file.Name()))
	}
	return nil
}

// addStatus adds the output of `kith status` and `kith version`.
func (a *Archive) addStatus(nodes []cluster.NodeStatus) {
	if len(nodes) == 0 {
		return
	}
	all := status.New(nodes)
	v := status.Versions{Client: a.version, Agents: status.VersionsOf(nodes)}
	for name, print := range map[string]func(io.Writer) error{
		"status.txt":        func(w io.Writer) error { status.Print(w, all, a.createdAt); return nil },
		"status-matrix.txt": func(w io.Writer) error { status.PrintMatrix(w, all, a.createdAt); return nil },
		"status.json":       func(w io.Writer) error { return output.JSON.Write(w, all) },
		"versions.txt":      v.Print,
	} {
		var text bytes.Buffer
		if err := print(&text); err != nil {
			a.noteMissing(name, err)
		}
		a.addFile(name, text.Bytes())
	}
}

// addInventory adds the files that describe a node's kernel state. err is the error from fetching them, if any.
func (a *Archive) addInventory(node string, all agentapi.Inventory, err error) {
	if err != nil {
		a.noteMissing(node+": kernel state", err)
	}
	for _, p := range all.Files {
		if !isSafeFileName(p.Name) {
			a.noteMissing(node, fmt.Errorf("skipped a file with the unsafe name %q", p.Name))
			continue
		}
		if p.MissingReason != "" {
			a.noteMissing(node+": "+p.Name, errors.New(p.MissingReason))
		}
		if p.Text != "" {
			a.addFile("nodes/"+node+"/"+p.Name, []byte(p.Text))
		}
	}
}

// isSafeFileName reports whether name stays inside its directory when the archive is unpacked. A compromised node could
// send any name.
func isSafeFileName(name string) bool {
	odd := func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' && r != '.' }
	return name != "" && name[0] != '.' && !strings.ContainsFunc(name, odd)
}

// maxFlowRecords is the maximum number of flow records per node in an archive.
const maxFlowRecords = 5000

// addFlows adds a node's flow records to the archive. read must call its argument once for each record.
func (a *Archive) addFlows(node string, read func(func(flow.Record) error) error) {
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	if err := read(func(r flow.Record) error { return e.Encode(r) }); err != nil {
		a.noteMissing(node+": flow records", err)
	}
	if text.Len() > 0 {
		a.addFile("nodes/"+node+"/flows.json", text.Bytes())
	}
}
