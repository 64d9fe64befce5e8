package manifest

import (
	"net/netip"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/config/configvalues"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/suggest"
)

// SuggestInput is what only `kith policy suggest` needs of the manifests.
type SuggestInput struct {
	// Templates has the pod template of each workload.
	Templates map[suggest.Target]suggest.Template
	// NamespacePolicies names the policies of both kinds that have rules and the label suggest.ModeLabel.
	NamespacePolicies map[policy.Name]bool
	// PodCIDRs is the podCIDRs of the agents' ConfigMap, or else kubeadm's podSubnet.
	PodCIDRs []netip.Prefix
	// Placeholders has the kind/name of the workload that each placeholder pod represents.
	Placeholders map[identity.PodKey]string
}

// placeholders returns SuggestInput.Placeholders.
func (o *objectSet) placeholders() map[identity.PodKey]string {
	all := map[identity.PodKey]string{}
	for _, p := range o.pods {
		if p.isPlaceholder {
			workload := p.owner.Kind + "/" + p.owner.Name
			all[p.Key()], all[p.secondReplica().Key()] = workload, workload
		}
	}
	return all
}

// collectPodCIDRs reads the pod range if an object is the ConfigMap of the agents or of kubeadm.
func (r *reader) collectPodCIDRs(src sourceObject, t metav1.TypeMeta) {
	if t.APIVersion != "v1" || t.Kind != "ConfigMap" {
		return
	}
	if settings, _ := configvalues.Parse(agentConfig(src)); len(settings.PodCIDRs()) > 0 {
		r.suggest.PodCIDRs = settings.PodCIDRs()
	}
	isOfKubeadm := textAt(src.node, "metadata.name") == "kubeadm-config" && textAt(src.node, "metadata.namespace") == metav1.NamespaceSystem
	var kubeadm struct {
		Networking struct {
			PodSubnet string `yaml:"podSubnet"`
		} `yaml:"networking"`
	}
	if !isOfKubeadm || len(r.suggest.PodCIDRs) > 0 || yaml.Unmarshal([]byte(textAt(src.node, "data.ClusterConfiguration")), &kubeadm) != nil {
		return
	}
	for text := range strings.SplitSeq(kubeadm.Networking.PodSubnet, ",") {
		if cidr, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil {
			r.suggest.PodCIDRs = append(r.suggest.PodCIDRs, cidr)
		}
	}
}
