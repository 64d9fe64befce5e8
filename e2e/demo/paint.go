package demo

// Paint colors text with ANSI escape codes. The zero value leaves text unchanged.
type Paint struct{ ansiCodes map[string]string }

// Terminal returns a Paint that emits ANSI colors.
func Terminal() Paint {
	return Paint{ansiCodes: map[string]string{"bold": "\x1b[1m", "open": "\x1b[32m", "closed": "\x1b[90m", "wrong": "\x1b[1;37;41m"}}
}

func (p Paint) colorize(kind, text string) string {
	code, ok := p.ansiCodes[kind]
	if !ok {
		return text
	}
	return code + text + "\x1b[0m"
}

// Bold styles a title.
func (p Paint) Bold(text string) string { return p.colorize("bold", text) }

// Open, Closed and Wrong style a matrix cell that is allowed, denied or unexpected, respectively.
func (p Paint) Open(text string) string   { return p.colorize("open", text) }
func (p Paint) Closed(text string) string { return p.colorize("closed", text) }
func (p Paint) Wrong(text string) string  { return p.colorize("wrong", text) }
