package host

import (
	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/internal/nodetask"
)

// describe runs nodetask.Describe.
func (t *taskRunner) describe() nodetask.Description {
	record, err := installrecord.Load(t.hostPath(installrecord.Dir))
	d := nodetask.Description{Kinds: []string{"EgressGateway", "NodeFirewall", "TrafficHistory"}, Config: record.Config}
	if err == nil {
		_, err = nodetask.EncodeMessage(d)
	}
	if err != nil {
		d.Config, d.ConfigError = "", err.Error()
	}
	return d
}
