package preflight

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/problems"
)

// ciliumFeature is a feature of Cilium that Kith lacks. It is in use if one of its keys is enabled in the ConfigMap
// cilium-config, or one of its resources in the group cilium.io has an object.
type ciliumFeature struct {
	name            string
	keys, resources []string
	remedy          string
}

// lostFeature is the text of a FeaturesWillBeLost problem.
type lostFeature struct{ detail, remedy string }

func ciliumFeatures() []ciliumFeature {
	const metalLB = "Move the addresses to another load balancer, such as MetalLB."
	return []ciliumFeature{
		{name: "kube-proxy replacement", keys: []string{"kube-proxy-replacement"}, remedy: "Deploy kube-proxy, or no Service will work."},
		{name: "load balancer IP pools", resources: []string{"ciliumloadbalancerippools"}, remedy: metalLB},
		{name: "node IPs as load balancer IPs", keys: []string{"enable-node-ipam"}, remedy: metalLB},
		{name: "L2 announcements", keys: []string{"enable-l2-announcements", "enable-l2-pod-announcements"}, resources: []string{"ciliuml2announcementpolicies"}, remedy: metalLB},
		{
			name: "BGP announcements", keys: []string{"enable-bgp-control-plane", "bgp-announce-lb-ip", "bgp-announce-pod-cidr"},
			resources: []string{"ciliumbgpclusterconfigs", "ciliumbgppeeringpolicies"}, remedy: "Announce the addresses with another BGP speaker, such as MetalLB.",
		},
		{name: "Ingress controller", keys: []string{"enable-ingress-controller"}, remedy: "Deploy another Ingress controller."},
		{name: "Gateway API controller", keys: []string{"enable-gateway-api"}, remedy: "Deploy another Gateway API controller."},
		{name: "Envoy proxies", resources: []string{"ciliumenvoyconfigs", "ciliumclusterwideenvoyconfigs"}, remedy: "Use another proxy or a service mesh."},
		{name: "mutual authentication", keys: []string{"mesh-auth-mutual-enabled", "enable-ztunnel"}, remedy: "Use a service mesh."},
		{
			name: "egress gateway", keys: []string{"enable-egress-gateway", "enable-ipv4-egress-gateway"}, resources: []string{"ciliumegressgatewaypolicies"},
			remedy: "Write a Kith EgressGateway for each policy. Until then, traffic leaves with the IP of each pod's node.",
		},
		{name: "host firewall", keys: []string{"enable-host-firewall"}, remedy: "Write a Kith NodeFirewall. Until it is enforced, protect the nodes with another firewall."},
		{
			name: "local redirect policies", keys: []string{"enable-local-redirect-policy"}, resources: []string{"ciliumlocalredirectpolicies"},
			remedy: "Use Services with internalTrafficPolicy: Local.",
		},
		{name: "Cluster Mesh", keys: []string{"cluster-id"}, remedy: "If this cluster is connected to others, connect them in another way."},
		{name: "additional pod IP pools", resources: []string{"ciliumpodippools"}, remedy: "Expect all pod IPs to come from the Node's spec.podCIDR."},
		{name: "NAT46/64 gateway", keys: []string{"enable-nat46x64-gateway"}, remedy: "Deploy another translator."},
		{name: "VTEP integration", keys: []string{"enable-vtep"}, remedy: "Connect the VXLAN devices in another way."},
		{name: "Hubble", keys: []string{"enable-hubble"}, remedy: "Use kith flows and kith ui, which show no HTTP requests."},
	}
}

// readCiliumFeatures finds what a cluster would lose together with Cilium. What it cannot read is reported as unknown.
func (c *clusterFacts) readCiliumFeatures(ctx context.Context, client *cluster.Client) {
	i := slices.IndexFunc(c.pluginDaemonSets, func(d PluginDaemonSet) bool { return d.Plugin == cilium })
	if i < 0 {
		return
	}
	addUnknown := func(err error) {
		c.lostFeatures = append(c.lostFeatures, lostFeature{"the features of Cilium in use are partly unknown: " + joinErrorLines(err), "Review Cilium's Helm values."})
	}
	var settings map[string]string
	if file, err := client.API.CoreV1().ConfigMaps(c.pluginDaemonSets[i].Namespace).Get(ctx, "cilium-config", metav1.GetOptions{}); err != nil {
		addUnknown(err)
	} else {
		settings = file.Data
	}
	for _, feature := range ciliumFeatures() {
		evidence := feature.enabledKeys(settings)
		for _, resource := range feature.resources {
			names, err := listCiliumObjects(ctx, client, resource)
			if err != nil {
				addUnknown(err)
			} else if len(names) > 0 {
				evidence = append(evidence, resource+": "+output.Abbreviate(names))
			}
		}
		if len(evidence) > 0 {
			c.lostFeatures = append(c.lostFeatures, lostFeature{fmt.Sprintf("Kith does not replace Cilium's %s (%s)", feature.name, strings.Join(evidence, "; ")), feature.remedy})
		}
	}
}

// enabledKeys returns the settings that turn the feature on. It accepts any value that does not mean "off", because
// kube-proxy-replacement had the values "strict", "partial" and "probe", and cluster-id is a number.
func (f ciliumFeature) enabledKeys(settings map[string]string) (enabled []string) {
	for _, key := range f.keys {
		if value := strings.ToLower(strings.TrimSpace(settings[key])); !slices.Contains([]string{"", "false", "disabled", "0"}, value) {
			enabled = append(enabled, fmt.Sprintf("%s=%.20s", key, value))
		}
	}
	return enabled
}

// listCiliumObjects lists a resource in whichever version the installed Cilium serves.
func listCiliumObjects(ctx context.Context, client *cluster.Client, resource string) (names []string, err error) {
	r := cluster.NewResource("cilium.io", resource)
	for _, r.Version = range []string{"v2", "v2alpha1"} {
		err := client.Each(ctx, r, func(u *unstructured.Unstructured) error {
			names = append(names, path.Join(u.GetNamespace(), u.GetName()))
			return nil
		})
		if !apierrors.IsNotFound(err) {
			return names, err
		}
	}
	return nil, nil
}

func (c *clusterFacts) checkLostFeatures(f findings) {
	for _, lost := range c.lostFeatures {
		f.addWarning(problems.PreflightFeaturesWillBeLost, "", lost.detail, lost.remedy+" See docs/install/migration.md.")
	}
}
