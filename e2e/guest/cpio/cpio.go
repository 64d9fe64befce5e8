// Package cpio writes the "newc" archive format, which the Linux kernel unpacks as its initramfs.
//
// It writes directories, files and symbolic links to an io.Writer, with names relative to the root. Archives may be
// concatenated: the kernel unpacks them in order, and a later file replaces an earlier one.
//
// Invariants:
//   - Each parent directory is written once, before its contents, because the kernel does not create parents.
//   - Output is deterministic: it has no timestamps or owners, and inodes are numbered sequentially.
//
// Reading archives, hard links and device nodes are not supported.
package cpio

import (
	"fmt"
	"io"
	"path"
	"strings"
)

const (
	typeDir  = 0o040000
	typeFile = 0o100000
	typeLink = 0o120000
)

// Writer writes one archive. After the first error it writes nothing, and Close returns that error.
type Writer struct {
	out         io.Writer
	offset      int64
	inode       int
	dirsWritten map[string]bool
	err         error
}

// NewWriter starts an archive in w.
func NewWriter(w io.Writer) *Writer {
	return &Writer{out: w, dirsWritten: map[string]bool{"": true, ".": true}}
}

// Dir adds a directory and any missing parents. It does nothing if the directory was already added.
func (w *Writer) Dir(name string) {
	name = cleanName(name)
	if w.dirsWritten[name] {
		return
	}
	w.Dir(path.Dir(name))
	w.dirsWritten[name] = true
	w.writeEntry(name, typeDir|0o755, nil)
}

// File adds a regular file.
func (w *Writer) File(name string, perm uint32, data []byte) {
	name = cleanName(name)
	w.Dir(path.Dir(name))
	w.writeEntry(name, typeFile|perm&0o7777, data)
}

// link adds a symbolic link to target.
func (w *Writer) link(name, target string) {
	name = cleanName(name)
	w.Dir(path.Dir(name))
	w.writeEntry(name, typeLink|0o777, []byte(target))
}

// Close writes the archive's trailer. It does not close the underlying writer.
func (w *Writer) Close() error {
	w.inode = -1
	w.writeEntry("TRAILER!!!", 0, nil)
	return w.err
}

func (w *Writer) writeEntry(name string, mode uint32, data []byte) {
	w.inode++
	fields := [13]int{w.inode, int(mode), 0, 0, 1, 0, len(data), 0, 0, 0, 0, len(name) + 1, 0}
	var header strings.Builder
	header.WriteString("070701")
	for _, field := range fields {
		fmt.Fprintf(&header, "%08X", field)
	}
	header.WriteString(name + "\x00")
	w.writePadded([]byte(header.String()))
	w.writePadded(data)
}

// writePadded writes data and pads it to a multiple of four bytes, as newc requires after names and file contents.
func (w *Writer) writePadded(data []byte) {
	fill := (4 - (w.offset+int64(len(data)))%4) % 4
	w.write(data)
	w.write(make([]byte, fill))
}

func (w *Writer) write(data []byte) {
	if w.err != nil {
		return
	}
	n, err := w.out.Write(data)
	w.offset += int64(n)
	if err != nil {
		w.err = fmt.Errorf("write archive: %w", err)
	}
}

func cleanName(name string) string {
	return strings.TrimPrefix(path.Clean("/"+name), "/")
}
