package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"regexp"
	"runtime"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/input"
)

// chunk is a part of a file that can be parsed on its own: a document, or one item of a Kubernetes List. Lists are
// split to save memory, because the YAML tree of all of a cluster's pods is many times larger than their text.
type chunk struct {
	text        []byte
	lineOffset  int             // number of lines in the file before this chunk
	impliedType metav1.TypeMeta // item type implied by the enclosing list
}

// parsedChunk is the result of parsing a chunk.
type parsedChunk struct {
	chunk
	documents []*yaml.Node
	err       error
	tooLarge  error
}

// parseChunks parses the chunks of a file in parallel, and yields them in order.
func parseChunks(data []byte) iter.Seq[parsedChunk] {
	return func(yield func(parsedChunk) bool) {
		stop := make(chan struct{})
		defer close(stop)
		queue := make(chan chan parsedChunk, 4*runtime.GOMAXPROCS(0))
		go func() {
			defer close(queue)
			for c := range splitChunks(data) {
				done := make(chan parsedChunk, 1)
				select {
				case queue <- done:
				case <-stop:
					return
				}
				go func() { done <- c.parse() }()
			}
		}()
		for done := range queue {
			if !yield(<-done) {
				return
			}
		}
	}
}

func (c chunk) parse() parsedChunk {
	p := parsedChunk{chunk: c, tooLarge: input.MaxDocument.Check("the document", int64(len(c.text)))}
	if p.tooLarge != nil {
		return p
	}
	dec := yaml.NewDecoder(bytes.NewReader(c.text))
	for {
		var doc yaml.Node
		err := dec.Decode(&doc)
		if errors.Is(err, io.EOF) {
			return p
		}
		if err != nil {
			if node := ParseJSON(c.text); node != nil {
				return parsedChunk{chunk: c, documents: []*yaml.Node{node}}
			}
			p.err = err
			return p
		}
		p.documents = append(p.documents, doc.Content[0])
	}
}

// splitChunks yields the documents of a file, with each list split into its items.
func splitChunks(data []byte) iter.Seq[chunk] {
	return func(yield func(chunk) bool) {
		for _, doc := range splitConcatenatedJSON(splitDocuments(data)) {
			objects, ok := doc.splitJSONList()
			if !ok {
				objects, ok = doc.splitYAMLList()
			}
			if !ok {
				objects = []chunk{doc}
			}
			for _, o := range objects {
				if !yield(o) {
					return
				}
			}
		}
	}
}

// splitDocuments splits a file at the lines that start with ---, which cannot occur inside a document. A file with YAML
// directives (lines starting with %) is not split, because a directive precedes the --- of the document that it applies
// to.
func splitDocuments(data []byte) []chunk {
	if bytes.HasPrefix(data, []byte("%")) || bytes.Contains(data, []byte("\n%")) {
		return []chunk{{text: data}}
	}
	var out []chunk
	var begin, end, firstLine, lines int
	for line := range bytes.Lines(data) {
		if bytes.HasPrefix(line, []byte("---")) && documentMarker.Match(line) {
			out = append(out, chunk{text: data[begin:end], lineOffset: firstLine})
			begin, firstLine = end, lines
		}
		end, lines = end+len(line), lines+1
	}
	return append(out, chunk{text: data[begin:], lineOffset: firstLine})
}

var documentMarker = regexp.MustCompile(`^---(\s|$)`)

// splitConcatenatedJSON splits the documents that consist of several consecutive JSON objects, as in the output of jq.
func splitConcatenatedJSON(docs []chunk) []chunk {
	var out []chunk
	for _, doc := range docs {
		out = append(out, doc.jsonValues()...)
	}
	return out
}

// jsonValues returns the consecutive JSON objects in c, or c itself if it is anything else.
func (c chunk) jsonValues() []chunk {
	if text := bytes.TrimSpace(c.text); len(text) == 0 || text[0] != '{' || !bytes.Contains(text, []byte("}")) {
		return []chunk{c}
	}
	dec := json.NewDecoder(bytes.NewReader(c.text))
	var out []chunk
	line, counted := c.lineOffset, 0
	for {
		var raw json.RawMessage
		if err := dec.Decode(&raw); errors.Is(err, io.EOF) && len(out) > 1 {
			return out
		} else if err != nil {
			return []chunk{c}
		}
		begin := int(dec.InputOffset()) - len(raw)
		line, counted = line+bytes.Count(c.text[counted:begin], []byte("\n")), begin
		out = append(out, chunk{text: raw, lineOffset: line})
	}
}

// listItemType reports whether t is a list type, and returns the type of its items.
func listItemType(t metav1.TypeMeta) (impliedType metav1.TypeMeta, ok bool) {
	kind, ok := strings.CutSuffix(t.Kind, "List")
	return metav1.TypeMeta{APIVersion: t.APIVersion, Kind: kind}, ok && t.APIVersion != ""
}

// splitJSONList returns the items of a JSON list object. It returns false for anything that is not clearly such a list.
func (c chunk) splitJSONList() (objects []chunk, ok bool) {
	dec := json.NewDecoder(bytes.NewReader(c.text))
	if t, err := dec.Token(); err != nil || t != json.Delim('{') {
		return nil, false
	}
	members := map[string]json.RawMessage{}
	for dec.More() {
		key, err := dec.Token()
		name, isText := key.(string)
		if _, isDuplicate := members[name]; err != nil || !isText || isDuplicate {
			return nil, false
		}
		if members[name] = nil; name == "items" {
			if objects, ok = c.jsonArrayItems(dec); !ok {
				return nil, false
			}
			continue
		}
		var value json.RawMessage
		if dec.Decode(&value) != nil {
			return nil, false
		}
		members[name] = value
	}
	if _, err := dec.Token(); err != nil || len(bytes.TrimSpace(c.text[dec.InputOffset():])) > 0 {
		return nil, false
	}
	var t metav1.TypeMeta
	if json.Unmarshal(members["kind"], &t.Kind) != nil || json.Unmarshal(members["apiVersion"], &t.APIVersion) != nil {
		return nil, false
	}
	impliedType, ok := listItemType(t)
	for i := range objects {
		objects[i].impliedType = impliedType
	}
	return objects, ok && len(objects) > 0
}

// jsonArrayItems reads a JSON array from dec, and returns its elements as chunks.
func (c chunk) jsonArrayItems(dec *json.Decoder) (objects []chunk, ok bool) {
	if t, err := dec.Token(); err != nil || t != json.Delim('[') {
		return nil, false
	}
	line, counted := c.lineOffset, 0
	for dec.More() {
		var raw json.RawMessage
		if dec.Decode(&raw) != nil {
			return nil, false
		}
		begin := int(dec.InputOffset()) - len(raw)
		line, counted = line+bytes.Count(c.text[counted:begin], []byte("\n")), begin
		objects = append(objects, chunk{text: raw, lineOffset: line})
	}
	_, err := dec.Token()
	return objects, err == nil
}

// splitYAMLList returns the items of a YAML list in kubectl's layout, in which each item starts with an unindented dash
// and its other lines are indented. It returns false for any other layout, or if the list may contain anchors.
func (c chunk) splitYAMLList() (objects []chunk, ok bool) {
	if !bytes.Contains(c.text, []byte("items:")) {
		return nil, false // this spares most documents the compilation of the patterns
	}
	begin := regexp.MustCompile(`(?m)^items:[ \t]*\n`).FindIndex(c.text)
	if begin == nil || regexp.MustCompile(`[:\-\[{,?]\s+&[^\s&]`).Match(c.text) {
		return nil, false
	}
	body := c.text[begin[1]:]
	if regexp.MustCompile(`(?m)^-[^ ]`).Match(body) || !regexp.MustCompile(`^(\s*#.*\n|\s*\n)*- `).Match(body) {
		return nil, false
	}
	end := len(body)
	if at := regexp.MustCompile(`(?m)^[^\s#-]`).FindIndex(body); at != nil {
		end = at[0]
	}
	impliedType, ok := yamlListItemType(append(bytes.Clone(c.text[:begin[0]]), body[end:]...))
	line := c.lineOffset + bytes.Count(c.text[:begin[1]], []byte("\n"))
	starts := regexp.MustCompile(`(?m)^- `).FindAllIndex(body[:end], -1)
	for i, at := range starts {
		next := end
		if i+1 < len(starts) {
			next = starts[i+1][0]
		}
		text := bytes.Clone(body[at[0]:next])
		text[0] = ' '
		if i == 0 {
			line += bytes.Count(body[:at[0]], []byte("\n"))
		}
		objects = append(objects, chunk{text: text, lineOffset: line, impliedType: impliedType})
		line += bytes.Count(text, []byte("\n"))
	}
	return objects, ok && len(objects) > 0
}

// yamlListItemType returns the item type of a List. rest is the List's text without its items. It returns false if a
// key is duplicated, so that the List is not split and the duplicate is reported when it is read.
func yamlListItemType(rest []byte) (impliedType metav1.TypeMeta, ok bool) {
	var doc yaml.Node
	if yaml.Unmarshal(rest, &doc) != nil || len(doc.Content) != 1 || doc.Content[0].Kind != yaml.MappingNode {
		return metav1.TypeMeta{}, false
	}
	given := map[string]bool{"items": true}
	for i := 0; i+1 < len(doc.Content[0].Content); i += 2 {
		key := doc.Content[0].Content[i].Value
		if given[key] {
			return metav1.TypeMeta{}, false
		}
		given[key] = true
	}
	return listItemType(metav1.TypeMeta{Kind: stringField(doc.Content[0], "kind"), APIVersion: stringField(doc.Content[0], "apiVersion")})
}
