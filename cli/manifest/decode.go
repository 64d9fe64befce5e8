package manifest

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// strictDecoder decodes YAML into API types as strictly as the API server: it rejects unknown fields and values of the
// wrong type. Unlike a JSON decoder, it reports the line and the full field path of each error.
type strictDecoder struct {
	fieldCache map[reflect.Type]map[string][]int
	// lenientFields lists the field paths, such as "status", inside which unknown fields are allowed, because a newer
	// API server may have added them.
	lenientFields  []string
	onUnknownField func(line int, field string)
	fail           func(line int, field, problem string)
	prunes         bool // the other unknown fields are no errors, and are collected in pruned
	prunedFields   []unknownField
	// These counters guard against YAML aliases that expand a small text enormously. aliasDepth is the number of
	// aliases that enclose the current value, and aliasedValues counts the values decoded through any alias.
	aliasDepth, aliasedValues int
	// allowsPlaceholders makes the decoder skip a placeholder in a field that is not a string.
	allowsPlaceholders bool
	// showsValues lets an error quote the invalid value. See mayShowValues.
	showsValues bool
}

// maxAliasedValues is the maximum number of values that an object's YAML aliases may expand to.
const maxAliasedValues = 100_000

// decode decodes node into the value that the pointer to refers to. It reports errors through d.fail.
func (d *strictDecoder) decode(node *yaml.Node, to any) {
	d.decodeValue("", node, reflect.ValueOf(to).Elem())
}

func (d *strictDecoder) decodeValue(field string, node *yaml.Node, to reflect.Value) {
	if node.Kind == yaml.AliasNode {
		d.aliasDepth++
		defer func() { d.aliasDepth-- }()
		node = node.Alias
	}
	if d.aliasDepth > 0 {
		if d.aliasedValues++; d.aliasedValues == maxAliasedValues {
			d.fail(node.Line, field, "YAML aliases expand to too many values: inline them")
		}
		if d.aliasedValues >= maxAliasedValues {
			return
		}
	}
	if node.Tag == "!!null" {
		return
	}
	if d.allowsPlaceholders && to.Kind() != reflect.String && placeholderPattern.MatchString(node.Value) {
		return
	}
	if own, ok := to.Addr().Interface().(json.Unmarshaler); ok {
		d.decodeUnmarshaler(field, node, own)
		return
	}
	switch to.Kind() {
	case reflect.Pointer:
		to.Set(reflect.New(to.Type().Elem()))
		d.decodeValue(field, node, to.Elem())
	case reflect.Struct:
		d.decodeStruct(field, node, to)
	case reflect.Map:
		d.decodeMap(field, node, to)
	case reflect.Slice:
		d.decodeSlice(field, node, to)
	default:
		d.decodeScalar(field, node, to)
	}
}

// decodeUnmarshaler decodes node into a type that implements json.Unmarshaler, by converting it to JSON.
func (d *strictDecoder) decodeUnmarshaler(field string, node *yaml.Node, to json.Unmarshaler) {
	var v any
	err := node.Decode(&v)
	if err == nil {
		var text []byte
		if text, err = json.Marshal(v); err == nil {
			err = to.UnmarshalJSON(text)
		}
	}
	if err != nil {
		d.fail(node.Line, field, "is "+d.describe(node)+", want "+expectedFormat(to))
	}
}

// expectedFormat describes the values that a json.Unmarshaler type accepts, for error messages.
func expectedFormat(to json.Unmarshaler) string {
	switch to.(type) {
	case *intstr.IntOrString:
		return "a number, or a name in quotes"
	case *metav1.Time, *metav1.MicroTime:
		return "a time like 2026-01-31T12:00:00Z"
	case *resource.Quantity:
		return "a quantity like 100m or 1Gi"
	case *metav1.Duration:
		return "a duration like 1m30s"
	}
	return "another value"
}

func (d *strictDecoder) decodeStruct(field string, node *yaml.Node, to reflect.Value) {
	if node.Kind != yaml.MappingNode {
		d.fail(node.Line, field, "is "+d.describe(node)+", want a mapping")
		return
	}
	known := d.jsonFields(to.Type())
	d.forEachKey(field, node, func(key, value *yaml.Node, full string) {
		index, ok := known[normalizeKey(key)]
		// In {value: a,b}, YAML reads the end of an unquoted value as a key.
		if !ok && !d.showsValues && node.Style == yaml.FlowStyle && value.Tag == "!!null" {
			full = strings.TrimPrefix(field+".(a key without a value)", ".")
		}
		switch {
		case ok:
			d.decodeValue(full, value, to.FieldByIndex(index))
		case d.isLenient(field):
			d.onUnknownField(key.Line, full)
		case d.prunes && !containsPlaceholder(key):
			d.prunedFields = append(d.prunedFields, unknownField{node, key, full})
		default:
			d.fail(key.Line, full, "unknown field; "+suggestField(normalizeKey(key), known))
		}
	})
}

func (d *strictDecoder) decodeMap(field string, node *yaml.Node, to reflect.Value) {
	if node.Kind != yaml.MappingNode {
		d.fail(node.Line, field, "is "+d.describe(node)+", want a mapping")
		return
	}
	if to.Type().Key().Kind() != reflect.String {
		return
	}
	to.Set(reflect.MakeMapWithSize(to.Type(), len(node.Content)/2))
	d.forEachKey(field, node, func(key, value *yaml.Node, full string) {
		v := reflect.New(to.Type().Elem()).Elem()
		d.decodeValue(full, value, v)
		to.SetMapIndex(reflect.ValueOf(normalizeKey(key)).Convert(to.Type().Key()), v)
	})
}

// forEachKey calls the function each for every key of a mapping. It skips duplicate keys, which rejectDuplicateKeys has
// already reported.
func (d *strictDecoder) forEachKey(field string, node *yaml.Node, each func(key, value *yaml.Node, full string)) {
	given := make(map[string]bool, len(node.Content)/2)
	for i := 0; i+1 < len(node.Content); i += 2 {
		key, value := resolveAlias(node.Content[i]), node.Content[i+1]
		name := normalizeKey(key)
		switch {
		case key.Kind != yaml.ScalarNode:
			d.fail(node.Content[i].Line, field, "a key is "+describeType(key)+", want a name")
		case !given[name]:
			given[name] = true
			each(key, value, strings.TrimPrefix(field+"."+name, "."))
		}
	}
}

func (d *strictDecoder) decodeSlice(field string, node *yaml.Node, to reflect.Value) {
	if node.Kind != yaml.SequenceNode {
		d.fail(node.Line, field, "is "+d.describe(node)+", want a list")
		return
	}
	to.Set(reflect.MakeSlice(to.Type(), len(node.Content), len(node.Content)))
	for i, n := range node.Content {
		d.decodeValue(fmt.Sprintf("%s[%d]", field, i), n, to.Index(i))
	}
}

func (d *strictDecoder) decodeScalar(field string, node *yaml.Node, to reflect.Value) {
	tag := yaml11Tag(node)
	switch to.Kind() {
	case reflect.String:
		if tag == "!!str" || tag == "!!timestamp" {
			to.SetString(node.Value)
			return
		}
		d.fail(node.Line, field, "is "+d.describe(node)+", want a string: quote it")
	case reflect.Bool:
		if tag == "!!bool" {
			to.SetBool(isYAML11True(node.Value))
			return
		}
		d.fail(node.Line, field, "is "+d.describe(node)+", want true or false")
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		var n int64
		if tag == "!!int" && node.Decode(&n) == nil && !to.OverflowInt(n) {
			to.SetInt(n)
			return
		}
		d.fail(node.Line, field, "is "+d.describe(node)+", want an integer")
	case reflect.Float32, reflect.Float64:
		var n float64
		if node.Decode(&n) == nil {
			to.SetFloat(n)
			return
		}
		d.fail(node.Line, field, "is "+d.describe(node)+", want a number")
	}
}

// yaml11Tag returns the tag of a node as Kubernetes tools resolve it. They use YAML 1.1, in which an unquoted yes is a
// boolean.
func yaml11Tag(node *yaml.Node) string {
	if node.Kind == yaml.ScalarNode && node.Tag == "!!str" && node.Style == 0 && isYAML11Boolean(node.Value) {
		return "!!bool"
	}
	// kubectl reads a scalar with an unknown tag, such as !!string, as a string.
	known := []string{"!!null", "!!bool", "!!int", "!!float", "!!timestamp", "!!binary", "!!merge"}
	if node.Kind == yaml.ScalarNode && node.Style&yaml.TaggedStyle != 0 && !slices.Contains(known, node.Tag) {
		return "!!str"
	}
	return node.Tag
}

func isYAML11Boolean(s string) bool {
	switch s {
	case "y", "Y", "n", "N", "yes", "Yes", "YES", "no", "No", "NO", "on", "On", "ON", "off", "Off", "OFF":
		return true
	}
	return false
}

func isYAML11True(s string) bool {
	return slices.Contains([]string{"true", "y", "yes", "on"}, strings.ToLower(s))
}

// describeType describes a YAML value for an error message, without revealing it.
func describeType(node *yaml.Node) string {
	switch node = resolveAlias(node); {
	case node.Kind == yaml.MappingNode:
		return "a mapping"
	case node.Kind == yaml.SequenceNode:
		return "a list"
	}
	switch yaml11Tag(node) {
	case "!!null":
		return "empty"
	case "!!bool":
		return "a boolean"
	case "!!int", "!!float":
		return "a number"
	case "!!binary":
		return "binary data"
	}
	return "a string"
}

// describe is like describeType, but includes a scalar's value if d.showsValues is set.
func (d *strictDecoder) describe(node *yaml.Node) string {
	switch node = resolveAlias(node); {
	case !d.showsValues || node.Kind != yaml.ScalarNode:
		return describeType(node)
	case yaml11Tag(node) == "!!bool":
		return node.Value + ", which YAML parses as a boolean"
	case yaml11Tag(node) == "!!int" || yaml11Tag(node) == "!!float":
		return "the number " + node.Value
	}
	return strconv.Quote(node.Value)
}

func (d *strictDecoder) isLenient(field string) bool {
	return slices.ContainsFunc(d.lenientFields, func(open string) bool {
		return field == open || strings.HasPrefix(field, open+".")
	})
}

// jsonFields maps the JSON names of a struct type's fields to their index paths.
func (d *strictDecoder) jsonFields(t reflect.Type) map[string][]int {
	if known := d.fieldCache[t]; known != nil {
		return known
	}
	known := map[string][]int{}
	for i := range t.NumField() {
		f := t.Field(i)
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case !f.IsExported() || name == "-":
		case name == "" && f.Anonymous && f.Type.Kind() == reflect.Struct:
			for inner, index := range d.jsonFields(f.Type) {
				known[inner] = append([]int{i}, index...)
			}
		case name != "":
			known[name] = []int{i}
		}
	}
	d.fieldCache[t] = known
	return known
}

// suggestField returns the known field that differs from key only in case, or else a list of all known fields.
func suggestField(key string, known map[string][]int) string {
	names := slices.Sorted(maps.Keys(known))
	for _, name := range names {
		if strings.EqualFold(name, key) {
			return "did you mean " + name + "?"
		}
	}
	return "valid fields: " + strings.Join(names, ", ")
}
