package phrase

import "testing"

func TestOnlyOneIsSingular(t *testing.T) {
	for n, want := range []string{"0 nodes, 0 times", "1 node, once", "2 nodes, 2 times"} {
		if got := Count(n, "node") + ", " + Times(uint64(n)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestListsCountOnlyItemsBeyondTheLimit(t *testing.T) {
	for n, want := range map[int][3]string{
		0: {"", "", ""},
		1: {"a", "a", "a"},
		2: {"a, b", "a, b", "a; b"},
		4: {"a, b and 2 more", "a, b and 2 others", "a; b; and 2 more"},
	} {
		items := []string{"a", "b", "c", "d"}[:n]
		if got := [3]string{List(items, 2), ListWithOthers(items, 2), Join(items, "; ", 2)}; got != want {
			t.Errorf("%d items: got %q, want %q", n, got, want)
		}
	}
	if got, want := List([]uint16{22, 6443}, 1), "22 and 1 more"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
