package cluster

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/kithnet/kith/e2e/node"
)

const auditPolicyFile, auditLogFile = "audit-policy.yaml", "agent-lists.log"

func (c *Cluster) auditFlags() []string {
	if !c.AuditAgentLists {
		return nil
	}
	return []string{"--audit-policy-file=" + filepath.Join(node.ConfigDir, auditPolicyFile), "--audit-log-path=/var/log/" + auditLogFile}
}

// AgentListRequests returns the URIs of the list requests that the API server has received from a node's agents, oldest
// first. It needs Spec.AuditAgentLists.
func (c *Cluster) AgentListRequests(nodeName string) (uris []string, err error) {
	log, err := os.ReadFile(filepath.Join(c.NodeDir(c.Members[0].Name), "log", auditLogFile))
	if err != nil {
		return nil, err
	}
	completeLines := log[:bytes.LastIndexByte(log, '\n')+1]
	for line := range bytes.Lines(completeLines) {
		var event struct {
			RequestURI string
			User       struct{ Extra map[string][]string }
		}
		if err := json.Unmarshal(line, &event); err != nil {
			return nil, fmt.Errorf("read %s: %w", auditLogFile, err)
		}
		if slices.Contains(event.User.Extra["authentication.kubernetes.io/node-name"], nodeName) {
			uris = append(uris, event.RequestURI)
		}
	}
	return uris, nil
}
