package podrange

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

const (
	internalConfigz  = `{"kubeproxy.config.k8s.io": {"DetectLocal": {"ClusterCIDRs": ["10.244.0.0/16", "fd00::/56"]}}}`
	versionedConfigz = `{"kubeproxy.config.k8s.io": {"kind": "KubeProxyConfiguration", "clusterCIDR": "10.244.0.0/16,fd00::/56", "detectLocal": {}}}`
)

func TestEverySpellingOfKubeProxysRangeIsRead(t *testing.T) {
	both := kithtest.Prefixes("10.244.0.0/16", "fd00::/56")
	for body, want := range map[string][]netip.Prefix{
		internalConfigz: both, versionedConfigz: both,
		`{"kubeproxy.config.k8s.io": {"ClusterCIDR": "10.244.0.1/16, fd00::/56"}}`: both,
		`{"kubeproxy.config.k8s.io": {"clusterCIDR": ""}}`:                         nil,
		`{"kubeletconfig": {"clusterCIDR": "10.244.0.0/16"}}`:                      nil,
	} {
		if got, err := parseConfigz(strings.NewReader(body)); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %v and the error %v, want %v", body, got, err, want)
		}
	}
	if _, err := parseConfigz(strings.NewReader("<html>")); err == nil {
		t.Error("got no error for HTML, want one")
	}
}

func FuzzParseConfigz(f *testing.F) {
	f.Add([]byte(internalConfigz))
	f.Add([]byte(versionedConfigz))
	f.Fuzz(func(t *testing.T, body []byte) {
		ranges, _ := parseConfigz(bytes.NewReader(body))
		for _, r := range ranges {
			if !r.IsValid() || r != r.Masked() {
				t.Errorf("got the range %v, want a valid, masked prefix", r)
			}
		}
	})
}
