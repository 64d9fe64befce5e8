package output

import "io"

// plainText writes text without what a terminal takes for a command. Names, reasons and errors come from nodes and tenants.
type plainText struct {
	to   io.Writer
	last byte // that was written: a character may come in two parts
}

// Write writes ? for each control character but tabs and ends of lines.
func (p *plainText) Write(text []byte) (int, error) {
	plain := make([]byte, len(text))
	for i, b := range text {
		plain[i] = b
		switch {
		case b < ' ' && b != '\n' && b != '\t', b == 0x7f:
			plain[i] = '?'
		case p.last == 0xc2 && b >= 0x80 && b < 0xa0: // U+0080 to U+009F
			plain[i] = 0xbf // an inverted question mark
		}
		p.last = b
	}
	return p.to.Write(plain)
}

// Plain returns a writer that replaces terminal control characters.
func Plain(w io.Writer) io.Writer { return &plainText{to: w} }
