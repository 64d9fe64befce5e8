package host

import (
	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/internal/nodetask"
)

// describeAgent returns the custom resources that this agent supports, and the configuration in the node's install
// record.
func (t *taskRunner) describeAgent() nodetask.AgentDescription {
	record, err := installrecord.Load(t.hostPath(installrecord.Dir))
	d := nodetask.AgentDescription{Kinds: []string{"EgressGateway", "NodeFirewall", "TrafficHistory"}, Config: record.Config}
	if err == nil {
		_, err = nodetask.EncodeMessage(d)
	}
	if err != nil {
		d.Config, d.ConfigError = "", err.Error()
	}
	return d
}
