package cni

import (
	"encoding/json"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
)

// Portmap and Bandwidth are the binary names of Kith's copies of the CNI reference plugins. A node may also have copies
// under the standard names, but those may be outdated and are not used.
const (
	Portmap   = "kith-portmap"
	Bandwidth = "kith-bandwidth"
)

// Delegate is a CNI plugin that kith-cni calls only for pods that use its feature.
type Delegate struct {
	Name string
	// Feature is the human-readable name of the feature, such as "host ports".
	Feature string
	// RuntimeConfig is the plugin's runtimeConfig: the runtime's arguments for the pod, keyed by capability.
	RuntimeConfig map[string]json.RawMessage
}

// DelegateConf returns the network configuration to pass to d. prev is the previous plugin's result, or nil.
func (c NetConf) DelegateConf(d Delegate, prev *types100.Result) ([]byte, error) {
	conf := struct {
		CNIVersion    string                     `json:"cniVersion"`
		Name          string                     `json:"name"`
		Type          string                     `json:"type"`
		RuntimeConfig map[string]json.RawMessage `json:"runtimeConfig"`
		PrevResult    types.Result               `json:"prevResult,omitempty"`
	}{CNIVersion: c.CNIVersion, Name: c.Name, Type: d.Name, RuntimeConfig: d.RuntimeConfig}
	if prev != nil {
		result, err := prev.GetAsVersion(c.CNIVersion)
		if err != nil {
			return nil, types.NewError(types.ErrIncompatibleCNIVersion, "convert the result for "+d.Name, err.Error())
		}
		conf.PrevResult = result
	}
	data, err := json.Marshal(conf)
	if err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, "encode network configuration of "+d.Name, err.Error())
	}
	return data, nil
}

// runtimeConf is the part of the CNI runtimeConfig that Kith passes on to delegate plugins.
type runtimeConf struct {
	PortMappings json.RawMessage `json:"portMappings"`
	Bandwidth    json.RawMessage `json:"bandwidth"`
}

// delegates returns the plugins that the pod needs, in ADD order. A plugin whose arguments are malformed is included
// too, so that the plugin itself reports the error.
func (r runtimeConf) delegates() []Delegate {
	var all []Delegate
	if r.needsPortmap() {
		all = append(all, Delegate{Portmap, "host ports", map[string]json.RawMessage{"portMappings": r.PortMappings}})
	}
	if r.needsBandwidth() {
		all = append(all, Delegate{Bandwidth, "bandwidth limits", map[string]json.RawMessage{"bandwidth": r.Bandwidth}})
	}
	return all
}

func (r runtimeConf) needsPortmap() bool {
	if len(r.PortMappings) == 0 {
		return false
	}
	var ports []json.RawMessage
	return json.Unmarshal(r.PortMappings, &ports) != nil || len(ports) > 0
}

func (r runtimeConf) needsBandwidth() bool {
	if len(r.Bandwidth) == 0 {
		return false
	}
	type limits struct{ IngressRate, IngressBurst, EgressRate, EgressBurst uint64 }
	var got limits
	return json.Unmarshal(r.Bandwidth, &got) != nil || got != limits{}
}
