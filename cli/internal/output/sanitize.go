package output

import "io"

// sanitizingWriter replaces terminal control characters. The CLI prints names and messages that come from nodes and
// tenants, which must not be able to inject escape sequences into the user's terminal.
type sanitizingWriter struct {
	dest     io.Writer
	lastByte byte // the last byte written, kept because a two-byte UTF-8 character may be split across writes
}

// Write replaces each control character, except for tab and newline, with a question mark.
func (w *sanitizingWriter) Write(text []byte) (int, error) {
	sanitized := make([]byte, len(text))
	for i, b := range text {
		sanitized[i] = b
		switch {
		case b < ' ' && b != '\n' && b != '\t', b == 0x7f:
			sanitized[i] = '?'
		case w.lastByte == 0xc2 && b >= 0x80 && b < 0xa0: // C1 control characters, U+0080 to U+009F
			sanitized[i] = 0xbf // turns the character into U+00BF, an inverted question mark
		}
		w.lastByte = b
	}
	return w.dest.Write(sanitized)
}

// Sanitize returns a writer that replaces terminal control characters.
func Sanitize(w io.Writer) io.Writer { return &sanitizingWriter{dest: w} }
