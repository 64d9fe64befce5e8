package cni

import (
	"encoding/json"
	"errors"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"go4.org/netipx"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestCheckDetectsChangesSinceAdd(t *testing.T) {
	tests := map[string]struct {
		modify      func(*fakeNode, *Request)
		wantCode    uint
		wantMessage string
	}{
		"unchanged": {func(*fakeNode, *Request) {}, 0, ""},
		"no record": {func(w *fakeNode, _ *Request) { w.records = nil }, types.ErrUnknownContainer, "a/eth0"},
		"unfinished": {func(w *fakeNode, r *Request) {
			a := w.records[r.Key]
			a.Complete = false
			w.records[r.Key] = a
		}, types.ErrUnknownContainer, "a/eth0"},
		"other sandbox":      {func(_ *fakeNode, r *Request) { r.Netns = "/run/netns/other" }, codeMismatch, "CNI_NETNS is /run/netns/other"},
		"veth check fails":   {func(w *fakeNode, _ *Request) { w.errorsByCall["check link"] = errInjected }, codeMismatch, "injected"},
		"traffic is blocked": {func(w *fakeNode, _ *Request) { w.errorsByCall["check gate"] = errInjected }, codeMismatch, "injected"},
		"result without interface": {func(_ *fakeNode, r *Request) { r.Config.PrevResult.Interfaces = nil },
			codeMismatch, "prevResult has no interface eth0"},
		"result without address": {func(_ *fakeNode, r *Request) { r.Config.PrevResult.IPs = r.Config.PrevResult.IPs[:1] },
			codeMismatch, "prevResult has no address fd00::2"},
		"result with other MAC": {func(_ *fakeNode, r *Request) { r.Config.PrevResult.Interfaces[1].Mac = "02:00:00:00:00:09" },
			codeMismatch, "02:00:00:00:00:09"},
		"result with an extra interface": {func(_ *fakeNode, r *Request) {
			r.Config.PrevResult.Interfaces = append(r.Config.PrevResult.Interfaces, &types100.Interface{Name: "ifb0"})
		}, 0, ""},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			w, r := newFakeNode(), addRequest("a")
			result, err := Add(t.Context(), w.deps(), r)
			if err != nil {
				t.Fatal(err)
			}
			r.Config.PrevResult = result
			tt.modify(w, &r)
			err = Check(t.Context(), w.deps(), r)
			expectError(t, err, tt.wantCode, tt.wantMessage)
		})
	}
}

func expectError(t *testing.T, err error, code uint, wantMessage string) {
	t.Helper()
	got := ToError(err)
	switch {
	case code == 0 && got != nil:
		t.Errorf("got error %v, want none", got)
	case code != 0 && got == nil:
		t.Errorf("got no error, want code %d", code)
	case code != 0 && (got.Code != code || !strings.Contains(got.Error(), wantMessage)):
		t.Errorf("got error %d %v, want %d with %q", got.Code, got, code, wantMessage)
	}
}

func TestResultMatchesGoldenFiles(t *testing.T) {
	a := NewAttachment(addRequest("a"), 1420)
	a.Addresses = []netip.Addr{netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("fd00::2")}
	prev := &types100.Result{
		Interfaces: []*types100.Interface{{Name: "lo", Sandbox: a.Netns}},
		IPs:        []*types100.IPConfig{{Interface: types100.Int(0), Address: *netipx.PrefixIPNet(netip.MustParsePrefix("127.0.0.1/8"))}},
	}
	for name, result := range map[string]*types100.Result{"result": Result(a, nil), "result-chained": Result(a, prev)} {
		got, err := json.MarshalIndent(result, "", "  ")
		if err != nil {
			t.Fatal(err)
		}
		kithtest.Golden(t, filepath.Join("testdata", name+".json"), string(got)+"\n")
	}
	if len(prev.Interfaces) != 1 || len(prev.IPs) != 1 {
		t.Error("Result modified the previous plugin's result")
	}
}

// TestResultConvertsToOlderCNIVersions checks that runtimes which use an older CNI version get a complete result.
func TestResultConvertsToOlderCNIVersions(t *testing.T) {
	w := newFakeNode()
	result, err := Add(t.Context(), w.deps(), addRequest("a"))
	if err != nil {
		t.Fatal(err)
	}
	for _, version := range []string{"0.3.1", "0.4.0", "1.0.0", "1.1.0"} {
		old, err := result.GetAsVersion(version)
		if err != nil {
			t.Fatalf("version %s: %v", version, err)
		}
		data, err := json.Marshal(old)
		if err != nil {
			t.Fatal(err)
		}
		conf, err := ParseConf([]byte(`{"cniVersion":"` + version + `","name":"kith","prevResult":` + string(data) + `}`))
		if err != nil {
			t.Fatalf("version %s: %v", version, err)
		}
		if missing := prevResultMismatches(conf.PrevResult, w.records[addRequest("a").Key]); missing != nil {
			t.Errorf("version %s: %v", version, missing)
		}
	}
}

func TestAttachmentsGetUniqueNamesAndLocallyAdministeredMACs(t *testing.T) {
	seen := map[string]bool{}
	for _, id := range []string{"a", "b", "c", "d"} {
		a := NewAttachment(addRequest(id), 1420)
		if len(a.HostInterface) != 15 || a.PodMAC[0]&3 != 2 || a.HostMAC[0]&3 != 2 {
			t.Errorf("got %+v, want a 15-byte interface name and locally administered unicast MAC addresses", a)
		}
		if seen[a.HostInterface] || seen[a.PodMAC.String()] {
			t.Errorf("container %s got another container's interface name or MAC address", id)
		}
		seen[a.HostInterface], seen[a.PodMAC.String()] = true, true
	}
}

func TestMACTextRoundTripsAndRejectsMalformedInput(t *testing.T) {
	m := MAC{0x02, 0xab, 0, 1, 2, 0xff}
	var back MAC
	if err := back.UnmarshalText([]byte(m.String())); err != nil || back != m {
		t.Errorf("got %v and error %v, want %v", back, err, m)
	}
	for _, bad := range []string{"", "02:ab:00:01:02", "02-ab-00-01-02-ff", "02:ab:00:01:02:fg", "02:ab:00:01:02:ff:00"} {
		if err := new(MAC).UnmarshalText([]byte(bad)); err == nil {
			t.Errorf("UnmarshalText(%q) succeeded, want an error", bad)
		}
	}
}

func TestGoErrorsAreMappedToCNIErrorCodes(t *testing.T) {
	cniErr := types.NewError(types.ErrInvalidNetNS, "msg", "details")
	tests := map[string]struct {
		err  error
		code uint
	}{
		"CNI error": {cniErr, types.ErrInvalidNetNS},
		"wrapped":   {errors.Join(errInjected, cniErr), types.ErrInvalidNetNS},
		"transient": {errors.Join(errInjected, ErrUnavailable), types.ErrTryAgainLater},
		"other":     {errInjected, types.ErrInternal},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { expectError(t, tt.err, tt.code, "") })
	}
	if ToError(nil) != nil {
		t.Error("ToError(nil) is not nil")
	}
}
