package main

import (
	"bytes"
	"io"
)

// prefixWriter writes complete lines with a prefix, so that the output of concurrent stages can be told apart. It is
// not safe for concurrent use.
type margin struct {
	to   io.Writer
	text string
	line []byte // input after the last newline
}

func (m *margin) Write(p []byte) (int, error) {
	m.line = append(m.line, p...)
	whole := bytes.LastIndexByte(m.line, '\n') + 1
	if whole == 0 {
		return len(p), nil
	}
	var out []byte
	for line := range bytes.Lines(m.line[:whole]) {
		out = append(append(out, m.text...), line...)
	}
	m.line = append(m.line[:0], m.line[whole:]...)
	_, err := m.to.Write(out)
	return len(p), err
}

// flush writes any incomplete last line.
func (m *margin) end() {
	if len(m.line) > 0 {
		_, _ = m.Write([]byte{'\n'})
	}
}
