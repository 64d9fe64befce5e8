package manifest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"
)

// ParseJSON parses JSON into a YAML node tree, and returns nil if text is not valid JSON. It is needed because a YAML
// parser rejects some JSON that the API server can emit: keys longer than 1,024 characters (YAML 1.2, section 7.4.2),
// and strings with a raw DEL character (section 5.1).
func ParseJSON(text []byte) *yaml.Node {
	if !json.Valid(text) { // json.Valid also limits the nesting depth, which bounds the recursion below
		return nil
	}
	p := jsonParser{Decoder: json.NewDecoder(bytes.NewReader(text)), text: text, line: 1}
	p.UseNumber()
	return p.parseValue()
}

// jsonParser converts valid JSON to YAML nodes, and tracks line numbers.
type jsonParser struct {
	*json.Decoder
	text             []byte
	line             int
	linesCountedUpTo int64 // offset up to which line breaks have been counted
}

func (p *jsonParser) nextToken() json.Token {
	token, _ := p.Token() // cannot fail, because the text has been validated
	p.line += bytes.Count(p.text[p.linesCountedUpTo:p.InputOffset()], []byte("\n"))
	p.linesCountedUpTo = p.InputOffset()
	return token
}

func (p *jsonParser) parseValue() *yaml.Node {
	token := p.nextToken()
	node := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!null", Value: "null", Line: p.line}
	switch t := token.(type) {
	case string:
		node.Tag = "!!str"
		node.Value = t
		node.Style = yaml.DoubleQuotedStyle
	case bool:
		node.Tag, node.Value = "!!bool", fmt.Sprint(t)
	case json.Number:
		if node.Tag, node.Value = "!!int", t.String(); strings.ContainsAny(node.Value, ".eE") {
			node.Tag = "!!float"
		}
	case json.Delim:
		node.Kind = yaml.SequenceNode
		node.Tag = "!!seq"
		node.Value = ""
		node.Style = yaml.FlowStyle
		if t == '{' {
			node.Kind, node.Tag = yaml.MappingNode, "!!map"
		}
		for p.More() {
			node.Content = append(node.Content, p.parseValue())
		}
		p.nextToken()
	}
	return node
}
