package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"

	"github.com/kithnet/kith/policy/lint"
)

// jsonObject is a manifest, or a part of one.
type jsonObject = map[string]any

// objectAt returns the object at a path of keys, or nil.
func objectAt(o jsonObject, keys ...string) jsonObject {
	for _, key := range keys {
		o, _ = o[key].(jsonObject)
	}
	return o
}

// objectsAt returns the objects of the list o[key].
func objectsAt(o jsonObject, key string) (all []jsonObject) {
	list, _ := o[key].([]any)
	for _, item := range list {
		all = append(all, item.(jsonObject))
	}
	return all
}

func identifyManifest(o jsonObject) lint.Object {
	namespace, _ := objectAt(o, "metadata")["namespace"].(string)
	name, _ := objectAt(o, "metadata")["name"].(string)
	return lint.Object{Kind: fmt.Sprint(o["kind"]), Namespace: cmp.Or(namespace, "default"), Name: name}
}

func compactJSON(value any) string {
	text, _ := json.Marshal(value) // the values were decoded from JSON
	return string(text)
}

func joinManifests(all []jsonObject) string {
	var text strings.Builder
	for _, o := range all {
		text.WriteString("---\n" + compactJSON(o) + "\n")
	}
	return text.String()
}

// patchPolicies returns a copy of the policies with the edits applied in order. Removing the root deletes a policy.
func patchPolicies(policies []jsonObject, edits []lint.Edit) ([]jsonObject, error) {
	edited := slices.Clone(policies)
	for _, e := range edits {
		e.Value = runtime.DeepCopyJSONValue(e.Value)
		if e.Op == lint.Create {
			edited = append(edited, e.Value.(jsonObject))
			continue
		}
		i := slices.IndexFunc(policies, func(o jsonObject) bool { return identifyManifest(o) == e.Object })
		if i < 0 || edited[i] == nil {
			return nil, fmt.Errorf("%s %s: %s is no policy of the input", e.Op, e.Path, e.Object)
		}
		if e.Op == "remove" && e.Path == "" {
			edited[i] = nil
			continue
		}
		edited[i] = runtime.DeepCopyJSON(edited[i])
		objectAt(edited[i], "metadata")["namespace"] = identifyManifest(edited[i]).Namespace // as in a cluster
		if _, err := patchNode(edited[i], strings.Split(e.Path, "/")[1:], e); err != nil {
			return nil, fmt.Errorf("%s %s of %s: %w", e.Op, e.Path, e.Object, err)
		}
	}
	return slices.DeleteFunc(edited, func(o jsonObject) bool { return o == nil }), nil
}

// patchNode applies an operation of RFC 6902 at the segments of a JSON Pointer, and returns the changed node.
func patchNode(node any, path []string, e lint.Edit) (_ any, err error) {
	if len(path) == 0 || !slices.Contains([]string{lint.Add, lint.Replace, "remove"}, e.Op) {
		return nil, errors.New("unsupported operation")
	}
	key := strings.NewReplacer("~1", "/", "~0", "~").Replace(path[0])
	isLast := len(path) == 1
	adds, removes := isLast && e.Op == lint.Add, isLast && e.Op == "remove"
	switch node := node.(type) {
	case jsonObject:
		switch _, exists := node[key]; {
		case !exists && !adds:
			return nil, fmt.Errorf("no field %s", key)
		case removes:
			delete(node, key)
		case isLast:
			node[key] = e.Value
		default:
			node[key], err = patchNode(node[key], path[1:], e)
		}
		return node, err
	case []any:
		switch i, err := strconv.Atoi(key); {
		case adds && (key == "-" || i == len(node)):
			return append(node, e.Value), nil
		case err != nil || i < 0 || i >= len(node):
			return nil, fmt.Errorf("no item %s", key)
		case adds:
			return slices.Insert(node, i, e.Value), nil
		case removes:
			return slices.Delete(node, i, i+1), nil
		case isLast:
			node[i] = e.Value
			return node, nil
		default:
			node[i], err = patchNode(node[i], path[1:], e)
			return node, err
		}
	}
	return nil, fmt.Errorf("no object or list that could have %s", key)
}

func TestPatchPoliciesFollowsJSONPatch(t *testing.T) {
	policies := parseManifests(t, "{kind: P, metadata: {name: p}, spec: {a/b: x, list: [a, b]}}")
	for _, tt := range []struct{ op, path, want string }{
		{lint.Add, "/spec/list/-", `"list":["a","b","new"]`},
		{lint.Add, "/spec/list/0", `"list":["new","a","b"]`},
		{lint.Add, "/spec/absent/-", "no field absent"},
		{lint.Replace, "/spec/list", `"list":"new"`},
		{lint.Replace, "/spec/list/2", "no item 2"},
		{lint.Replace, "/spec/a~1b", `"a/b":"new"`},
		{lint.Replace, "/metadata/namespace", `"namespace":"new"`},
		{"remove", "/spec/list/0", `"list":["b"]`},
		{"remove", "/spec/list", `"spec":{"a/b":"x"}`},
		{"remove", "", "[]<nil>"},
	} {
		edit := lint.Edit{Location: lint.Location{Object: identifyManifest(policies[0])}, Op: tt.op, Path: tt.path, Value: "new"}
		edited, err := patchPolicies(policies, []lint.Edit{edit})
		if got := compactJSON(edited) + fmt.Sprint(err); !strings.Contains(got, tt.want) {
			t.Errorf("%s %s: got %s, want %s", tt.op, tt.path, got, tt.want)
		}
	}
}
