package status

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
)

func TestEncryptionSummaryNamesWhatIsEncrypted(t *testing.T) {
	pods, plain := agentapi.Peer{PodsToNodeEncrypted: true}, agentapi.Peer{}
	all := agentapi.Peer{PodsToNodeEncrypted: true, NodeTrafficEncrypted: true}
	for _, tt := range []struct {
		peers []agentapi.Peer
		want  string
	}{
		{[]agentapi.Peer{plain}, "Traffic to node IPs is not encrypted (see encryptPodsToNodes).\n"},
		{[]agentapi.Peer{pods, plain}, "1 of 2 also encrypt pods' connections to node IPs, except on exempt ports.\n" +
			"The connections of nodes and hostNetwork pods to node IPs are not encrypted (see encryptNodes).\n"},
		{[]agentapi.Peer{all}, "1 of 1 also encrypt traffic to node IPs, except on exempt ports.\n"},
		{[]agentapi.Peer{all, pods, pods}, "1 of 3 also encrypt traffic to node IPs, except on exempt ports.\nAnother 2 encrypt only pods' connections to node IPs.\n"},
	} {
		full := agentapi.Report{Peers: tt.peers}
		for _, report := range []agentapi.Report{full, full.Summarize()} {
			var got strings.Builder
			printEncryption(&got, []cluster.NodeStatus{{Report: &report}})
			if want := "\nThe tunnels encrypt pod-to-pod traffic. " + tt.want; got.String() != want {
				t.Errorf("got %q, want %q", got.String(), want)
			}
		}
	}
}
