package output

import (
	"strings"

	"github.com/kithnet/kith/internal/phrase"
)

// EscapeMarkdown keeps text from a user's file from becoming emphasis, a link, an image, HTML, an entity, a formula or
// a table cell in GitHub Flavored Markdown. The text must not start a line, where more characters are markup.
func EscapeMarkdown(text string) string {
	pairs := []string{"://", `\://`, "www.", `www\.`}
	for _, c := range "\\`*_~[<|&$" {
		pairs = append(pairs, string(c), `\`+string(c))
	}
	return strings.NewReplacer(pairs...).Replace(phrase.OneLine(text))
}
