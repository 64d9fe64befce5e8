package input

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// textReader converts a stream to UTF-8 with Unix line endings, one line at a time.
type textReader struct {
	name   string
	limit  Limit
	size   int64 // of a regular file, otherwise 0
	source *io.LimitedReader
	lines  *bufio.Reader
	line   []byte // the unread part of the current line
	err    error  // what Read returns after that line
}

func newTextReader(name string, from io.Reader, limit Limit) *textReader {
	r := &textReader{name: name, limit: limit, source: &io.LimitedReader{R: from, N: int64(limit) + 1}}
	if file, ok := from.(*os.File); ok {
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() {
			r.size, r.err = info.Size(), limit.Check(name, info.Size())
		}
	}
	r.lines = bufio.NewReader(transform.NewReader(r.source, unicode.BOMOverride(transform.Nop)))
	return r
}

// Read fills all of p unless the text ends, because json.Decoder scans its whitespace again after each call.
func (r *textReader) Read(p []byte) (n int, err error) {
	for n < len(p) {
		if len(r.line) == 0 && r.err != nil {
			return n, r.err
		}
		if len(r.line) == 0 {
			r.line, r.err = r.nextLine()
		}
		copied := copy(p[n:], r.line)
		n, r.line = n+copied, r.line[copied:]
	}
	return n, nil
}

func (r *textReader) nextLine() ([]byte, error) {
	line, err := r.lines.ReadBytes('\n')
	switch {
	case r.source.N == 0:
		return nil, fmt.Errorf("%s exceeds the limit of %d MiB", r.name, r.limit>>20)
	case err != nil && !errors.Is(err, io.EOF):
		return nil, fmt.Errorf("%s: %w", r.name, err)
	case bytes.HasSuffix(line, []byte("\ufffd")): // the decoder replaces an incomplete character
		return nil, fmt.Errorf("%s ends in an incomplete character: check that the file is whole, and save it as UTF-8", r.name)
	}
	if text, hasCRLF := bytes.CutSuffix(line, []byte("\r\n")); hasCRLF {
		line = append(text, '\n')
	}
	// Concatenated files have a byte order mark at the start of each part.
	return bytes.TrimPrefix(line, []byte("\ufeff")), err
}

// fractionRead returns how much of a regular file has been read, from 0 to 1. It returns 1 for another stream.
func (r *textReader) fractionRead() float64 {
	read := int64(r.limit) + 1 - r.source.N
	return float64(read) / float64(max(r.size, read))
}
