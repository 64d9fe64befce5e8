// Package phrase formats counts, abbreviated lists and single lines for messages.
//
// Out of scope: irregular plurals, control characters, and how many items a message shows.
package phrase

import (
	"fmt"
	"net/netip"
	"strings"
)

// Plural returns noun, followed by an s unless n is 1.
func Plural(n int, noun string) string {
	if n == 1 {
		return noun
	}
	return noun + "s"
}

// Count returns a number with its noun, such as "1 node" or "2 nodes".
func Count(n int, noun string) string { return fmt.Sprintf("%d %s", n, Plural(n, noun)) }

// Times returns how often something happened, such as "once" or "2 times".
func Times(n uint64) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}

// AndMore returns the end of a list that omits n items: separator, followed by "and N more". It returns "" unless n is
// positive.
func AndMore(separator string, n int) string {
	if n <= 0 {
		return ""
	}
	return fmt.Sprintf("%sand %d more", separator, n)
}

// Shorten returns the first limit items as text. If there are more, it appends their number, formatted with rest, as in
// "%d others".
func Shorten[T any](items []T, limit int, rest string) (texts []string) {
	for _, item := range items[:min(len(items), limit)] {
		texts = append(texts, fmt.Sprint(item))
	}
	if len(items) > limit {
		texts = append(texts, fmt.Sprintf(rest, len(items)-limit))
	}
	return texts
}

// List joins the first limit items with commas, and counts the rest: "a, b and 3 more".
func List[T any](items []T, limit int) string { return list(items, limit, " and %d more") }

// ListWithOthers is like [List], with another ending: "a, b and 3 others".
func ListWithOthers(items []string, limit int) string { return list(items, limit, " and %d others") }

func list[T any](items []T, limit int, rest string) string {
	texts, shown := Shorten(items, limit, rest), min(len(items), limit)
	return strings.Join(texts[:shown], ", ") + strings.Join(texts[shown:], "")
}

// Join is like [List], but puts separator between the items and also before the count: "a; b; and 3 more".
func Join[T any](items []T, separator string, limit int) string {
	return strings.Join(Shorten(items, limit, "and %d more"), separator)
}

// OneLine replaces each line break in text with \n, so that a name cannot start a line of its own.
func OneLine(text string) string { return strings.ReplaceAll(text, "\n", `\n`) }

// FirstLine returns the first non-blank line.
func FirstLine(text string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(text), "\n")
	return line
}

// Family returns "IPv4" or "IPv6", the name of an IP's family.
func Family(a netip.Addr) string {
	if a.Is4() {
		return "IPv4"
	}
	return "IPv6"
}
