package demo

// Colors styles text with ANSI escape codes. The zero value leaves text unchanged.
type Colors struct{ ansiCodes map[string]string }

// ANSIColors returns the colors for a terminal.
func ANSIColors() Colors {
	return Colors{ansiCodes: map[string]string{"bold": "\x1b[1m", "open": "\x1b[32m", "closed": "\x1b[90m", "wrong": "\x1b[1;37;41m"}}
}

func (p Colors) colorize(kind, text string) string {
	code, ok := p.ansiCodes[kind]
	if !ok {
		return text
	}
	return code + text + "\x1b[0m"
}

// bold styles a title.
func (p Colors) bold(text string) string { return p.colorize("bold", text) }

// allowed, denied and unexpected style a matrix cell by its result.
func (p Colors) allowed(text string) string    { return p.colorize("open", text) }
func (p Colors) denied(text string) string     { return p.colorize("closed", text) }
func (p Colors) unexpected(text string) string { return p.colorize("wrong", text) }
