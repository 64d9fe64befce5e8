package agentapi

import "testing"

func TestNodeNameIsEmptyForOtherObjects(t *testing.T) {
	for object, want := range map[string]string{"node n2": "n2", "nodefirewall n2": "", "pod shop/web": "", "": ""} {
		if got, isNode := (Problem{Object: object}).NodeName(); got != want || isNode != (want != "") {
			t.Errorf("%q: got %q and %t, want %q", object, got, isNode, want)
		}
	}
}
