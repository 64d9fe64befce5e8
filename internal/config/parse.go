package config

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/internal/phrase"
)

// maxFileBytes limits the size of the configuration file. No valid configuration comes close to it.
const maxFileBytes = 64 << 10

// Error is one validation error in the configuration file.
type Error struct {
	File string
	Line int
	// Key is the dotted path of the key. It is empty for errors in the file as a whole, such as invalid YAML.
	Key     string
	Problem string
	Fix     string
}

func (e *Error) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s:%d: ", e.File, e.Line)
	if e.Key != "" {
		fmt.Fprintf(&b, "%s: ", e.Key)
	}
	b.WriteString(e.Problem)
	if e.Fix != "" {
		fmt.Fprintf(&b, ": %s", e.Fix)
	}
	return phrase.OneLine(b.String()) // a quoted key may contain a line break
}

// Load reads and parses the file at path. A file larger than 64 KiB is rejected before it is read.
func Load(path string) (Config, error) {
	f, err := os.Open(path)
	if err != nil {
		return Config{}, fmt.Errorf("read configuration: %w", err)
	}
	defer f.Close()
	name := filepath.Base(path)
	if info, err := f.Stat(); err == nil && info.Size() > maxFileBytes {
		return Config{}, fileTooLargeError(name, strconv.FormatInt(info.Size(), 10))
	}
	// Limit the read as well, because Stat reports no size for pipes and devices.
	data, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if err != nil {
		return Config{}, fmt.Errorf("read configuration: %w", err)
	}
	if len(data) > maxFileBytes {
		return Config{}, fileTooLargeError(name, "more than "+strconv.Itoa(maxFileBytes))
	}
	return Parse(name, data)
}

func fileTooLargeError(file, size string) error {
	return &Error{File: file, Line: 1, Problem: "the file has " + size + " bytes", Fix: fmt.Sprintf("the limit is %d bytes", maxFileBytes)}
}

// Parse parses and validates the configuration in data. file is the name to use in error messages. The returned error
// joins one *Error per problem.
func Parse(file string, data []byte) (Config, error) {
	if len(data) > maxFileBytes {
		return Config{}, fileTooLargeError(file, strconv.Itoa(len(data)))
	}
	root, err := parseSingleDocument(file, data)
	if err != nil {
		return Config{}, err
	}
	p := &parser{file: file, config: Default(), keyLines: map[string]int{}}
	p.decoders = p.config.decoders()
	if root != nil {
		p.parseSection("", root)
	}
	if flows := &p.config.Flows; flows.History {
		flows.Record, flows.MemoryMiB = RecordAll, cmp.Or(flows.MemoryMiB, Default().Flows.MemoryMiB)
	}
	p.checkConflicts()
	if err := errors.Join(p.errs...); err != nil {
		return Config{}, err
	}
	return p.config, nil
}

// parseSingleDocument returns the root node of the only YAML document in data, or nil if data has only comments.
func parseSingleDocument(file string, data []byte) (*yaml.Node, error) {
	dec := yaml.NewDecoder(bytes.NewReader(data))
	var doc, second yaml.Node
	if err := dec.Decode(&doc); errors.Is(err, io.EOF) {
		return nil, nil
	} else if err != nil {
		return nil, syntaxError(file, err)
	}
	if err := dec.Decode(&second); err == nil {
		return nil, &Error{File: file, Line: max(second.Line, 1), Problem: "a second document begins here",
			Fix: "only one YAML document is allowed; remove the --- line"}
	} else if !errors.Is(err, io.EOF) {
		return nil, syntaxError(file, err)
	}
	root := doc.Content[0]
	if root.Kind == yaml.ScalarNode && root.Tag == "!!null" {
		return nil, nil
	}
	return root, nil
}

// syntaxError converts the YAML library's error ("yaml: line 3: …") to an *Error.
func syntaxError(file string, err error) error {
	text := strings.TrimPrefix(err.Error(), "yaml: ")
	e := &Error{File: file, Line: 1, Problem: text, Fix: "invalid YAML; check indentation, colons and quotes"}
	m := regexp.MustCompile(`^line (\d+): (.*)`).FindStringSubmatch(text)
	if m == nil {
		return e
	}
	e.Problem = m[2]
	if line, err := strconv.Atoi(m[1]); err == nil {
		e.Line = line
	}
	return e
}

// parser walks the YAML tree and fills in config.
type parser struct {
	file   string
	config Config
	// decoders maps each key's dotted path to the decoder of its value.
	decoders map[string]valueDecoder
	// keyLines maps the dotted path of each key in the file to its line number.
	keyLines map[string]int
	errs     []error
}

func (p *parser) addError(line int, key, problem, fix string) {
	p.errs = append(p.errs, &Error{File: p.file, Line: line, Key: key, Problem: problem, Fix: fix})
}

// parseSection parses the keys of one mapping. name is its dotted path, which is empty for the root.
func (p *parser) parseSection(name string, node *yaml.Node) {
	if node.Kind != yaml.MappingNode {
		p.addError(node.Line, name, "is "+describeNode(node), "use a mapping with the keys "+strings.Join(p.validKeys(name), ", "))
		return
	}
	for i := 0; i+1 < len(node.Content); i += 2 {
		key, value := node.Content[i], node.Content[i+1]
		full := strings.TrimPrefix(name+"."+key.Value, ".")
		if key.Kind != yaml.ScalarNode || !slices.Contains(p.validKeys(name), key.Value) {
			p.addError(key.Line, full, "unknown key", "valid keys are "+strings.Join(p.validKeys(name), ", "))
			continue
		}
		if first, ok := p.keyLines[full]; ok {
			p.addError(key.Line, full, fmt.Sprintf("is already set on line %d", first), "keep one of the two")
			continue
		}
		p.keyLines[full] = key.Line
		p.parseValue(full, value)
	}
}

// parseValue parses the value or subsection of a known key.
func (p *parser) parseValue(name string, node *yaml.Node) {
	read, isValue := p.decoders[name]
	switch {
	case node.Kind == yaml.AliasNode || node.Anchor != "":
		p.addError(node.Line, name, "uses an anchor or alias", "use a literal value")
	case node.Kind == yaml.ScalarNode && node.Tag == "!!null" && node.Value == "" && !isValue:
		// Accept an empty section, whose keys are all commented out.
	case !isValue:
		p.parseSection(name, node)
	case node.Kind == yaml.ScalarNode && node.Tag == "!!null":
		p.addError(node.Line, name, "has no value", "set a value, or remove the line to use the default")
	default:
		if problem := read(node); problem != nil {
			p.addError(problem.line, name, problem.problem, problem.fix)
		}
	}
}

// validKeys returns the keys that a section allows, sorted.
func (p *parser) validKeys(section string) []string {
	var keys []string
	for name := range p.decoders {
		rest := name
		if section != "" {
			var ok bool
			if rest, ok = strings.CutPrefix(name, section+"."); !ok {
				continue
			}
		}
		first, _, _ := strings.Cut(rest, ".")
		keys = append(keys, first)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// checkConflicts reports values that are valid individually but conflict with each other.
func (p *parser) checkConflicts() {
	c := p.config
	p.checkPortConflicts()
	p.checkMigration()
	p.checkFlowExport()
	if c.StateDir == c.RunDir {
		p.addSameValueError("runDir", "stateDir", "stateDir must survive a reboot and runDir must not: use different directories")
	}
	if c.CNI.BinDir == c.CNI.ConfDir {
		p.addSameValueError("cni.confDir", "cni.binDir", "use different directories")
	}
}

func (p *parser) checkFlowExport() {
	const key = "flows.export"
	switch f := p.config.Flows; {
	case f.Export != ExportOff && f.MemoryMiB == 0:
		p.addError(p.keyLines[key], key, "has no records to export, because flows.memoryMiB is off", "set flows.memoryMiB to a number, or flows.export to off")
	case f.ExportFirewall && f.Export == ExportOff:
		p.addError(p.keyLines[key+"Firewall"], key+"Firewall", "is true, but flows.export is off", "set flows.export to denied, or remove flows.exportFirewall")
	case f.Export == ExportAll && f.Record == RecordDenied:
		p.addError(p.keyLines[key], key, "is all, but flows.record is denied", "set flows.record to all, or flows.export to denied")
	}
}

func (p *parser) checkPortConflicts() {
	c := p.config
	for key, port := range map[string]uint16{"health.port": c.Health.Port, "gossip.port": c.Gossip.Port} {
		if c.Metrics.Address.Port() == port {
			p.addSameValueError("metrics.address", key, "both use TCP: choose different ports")
		}
	}
	ports := []struct {
		key  string
		port uint16
	}{{"wireguard.port", c.WireGuard.Port}, {"gossip.port", c.Gossip.Port}, {"probe.port", c.Probe.Port}, {"announce.port", c.Announce.Port}}
	for i, before := range ports {
		for _, other := range ports[i+1:] {
			if before.port == other.port {
				p.addSameValueError(other.key, before.key, "both use UDP: choose different ports")
			}
		}
	}
}

func (p *parser) addSameValueError(key, other, fix string) {
	if _, ok := p.keyLines[key]; !ok {
		key, other = other, key
	}
	p.addError(max(p.keyLines[key], 1), key, "is the same as "+other, fix)
}

func describeNode(node *yaml.Node) string {
	switch node.Kind {
	case yaml.MappingNode:
		return "a mapping"
	case yaml.SequenceNode:
		return "a list"
	default:
		return fmt.Sprintf("the single value %q", node.Value)
	}
}
