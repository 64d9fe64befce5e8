package cluster

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/kithnet/kith/internal/agentapi"
)

type fixedHistory []string

func (h fixedHistory) Contains(digest string) (bool, error) { return slices.Contains(h, digest), nil }

func TestOnlyNodeThatStaysBehindIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := func(name, pods string) NodeStatus {
			return NodeStatus{Node: name, Report: &agentapi.Report{Ready: true, Inputs: []agentapi.Input{
				{Resource: "pods", Digest: pods}, {Resource: "nodefirewalls"}, {Resource: "nodes", Digest: "x"}, {Resource: "services", Digest: "x"},
			}}}
		}
		histories := map[string]digestHistory{"pods": fixedHistory{"b", "c"}, "nodefirewalls": fixedHistory{"0"}, "nodes": unreadHistory{errors.New("denied")}}
		nodes := []NodeStatus{
			node("current", "b"), node("newer", "c"), node("slow", "a"), node("stuck", "a"), {Node: "dead"},
		}
		result := awaitInputs(t.Context(), histories, nodes, func(behind []string) (newer []NodeStatus, _ error) {
			for _, name := range behind {
				newer = append(newer, node(name, map[string]string{"slow": "b", "stuck": "a"}[name]))
			}
			return newer, nil
		})
		if got, want := fmt.Sprint(result), "{map[stuck:[pods]] map[nodes:denied]}"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}
