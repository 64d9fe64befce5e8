// Package output writes the CLI's results to a terminal, or as JSON or YAML.
package output

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"

	"sigs.k8s.io/yaml"
)

// Format is an output format, as given to the flag -o.
type Format string

// The machine-readable formats.
const (
	JSON Format = "json"
	YAML Format = "yaml"
)

// Structured reports whether the format is JSON or YAML.
func (f Format) Structured() bool { return f == JSON || f == YAML }

// Write encodes v to w as YAML if f is YAML, and as indented JSON otherwise.
func (f Format) Write(w io.Writer, v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if f == YAML {
		text, err = yaml.Marshal(v)
	} else {
		text = append(text, '\n')
	}
	if err == nil {
		_, err = w.Write(text)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", f, err)
	}
	return nil
}

// Buffered calls print with a buffered writer on w, and returns print's error or else any write error.
func Buffered(w io.Writer, print func(io.Writer) error) error {
	out := bufio.NewWriter(w)
	if err := print(out); err != nil {
		return err
	}
	if err := out.Flush(); err != nil {
		return fmt.Errorf("write: %w", err)
	}
	return nil
}
