package agent

import (
	"maps"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// collectionSizes returns the total length of the maps, slices and channels that are reachable from root, by the struct
// field that holds them. It cannot see the variables of closures and goroutines. Nothing may modify root meanwhile.
func collectionSizes(root any) map[string]int {
	w := sizeWalker{sizes: map[string]int{}, visited: map[visitedValue]bool{}}
	w.walk(reflect.ValueOf(root), "root")
	return w.sizes
}

type sizeWalker struct {
	sizes   map[string]int
	visited map[visitedValue]bool
}

type visitedValue struct {
	address uintptr
	typ     reflect.Type
}

func (w sizeWalker) walk(v reflect.Value, field string) {
	switch v.Kind() {
	case reflect.Pointer:
		if key := (visitedValue{v.Pointer(), v.Type()}); !w.visited[key] {
			w.visited[key] = true
			w.walk(v.Elem(), field)
		}
	case reflect.Interface:
		w.walk(v.Elem(), field)
	case reflect.Chan:
		w.sizes[field] += v.Len()
	case reflect.Map, reflect.Slice, reflect.Array:
		w.sizes[field] += v.Len()
		for _, element := range v.Seq2() {
			w.walk(element, field)
		}
	case reflect.Struct:
		w.walkStruct(v, field)
	}
}

// walkStruct skips the structs of other modules, except containers. API clients lead to the test's servers, for example.
func (w sizeWalker) walkStruct(v reflect.Value, field string) {
	t := v.Type()
	switch pkg := t.PkgPath(); {
	case t == reflect.TypeFor[sync.Map]():
		for _, element := range (*sync.Map)(v.Addr().UnsafePointer()).Range {
			w.sizes[field]++
			w.walk(reflect.ValueOf(element), field)
		}
	case pkg == "sync/atomic" && strings.HasPrefix(t.Name(), "Pointer["):
		w.walk(reflect.NewAt(t, v.Addr().UnsafePointer()).MethodByName("Load").Call(nil)[0], field)
	case pkg == "", pkg == "k8s.io/client-go/tools/cache", strings.HasPrefix(pkg, "github.com/kithnet/kith/"):
		for i := range t.NumField() {
			w.walk(v.Field(i), t.String()+"."+t.Field(i).Name)
		}
	}
}

func TestCollectionSizesCountsEveryKindOfCollection(t *testing.T) {
	type state struct {
		cycle      *state
		nested     any
		queue      chan int
		concurrent sync.Map
		snapshot   atomic.Pointer[[]int]
	}
	s := &state{nested: map[string][]int{"a": {1, 2}}, queue: make(chan int, 5)}
	s.cycle = s
	s.queue <- 1
	s.concurrent.Store("a", 1)
	s.snapshot.Store(&[]int{1, 2})
	want := map[string]int{"agent.state.nested": 3, "agent.state.queue": 1, "agent.state.concurrent": 1, "agent.state.snapshot": 2}
	if got := collectionSizes(s); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
