package cni

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/types/create"
	"github.com/containernetworking/cni/pkg/utils"
)

// DefaultSocket is the agent's socket path if the network configuration specifies none.
const DefaultSocket = "/run/kith/agent.sock"

// PendingDir is the directory, next to the socket, that stores DELs received while the agent is down.
const PendingDir = "pending-del"

// Command is a CNI operation that the agent serves.
type Command string

// The CNI operations. VERSION is omitted because the plugin handles it without the agent.
const (
	CommandAdd    Command = "ADD"
	CommandDel    Command = "DEL"
	CommandCheck  Command = "CHECK"
	CommandGC     Command = "GC"
	CommandStatus Command = "STATUS"
)

// Call is an unparsed plugin invocation: the CNI environment variables and standard input. The plugin sends it to the
// agent.
type Call struct {
	Command     Command         `json:"command"`
	ContainerID string          `json:"containerID,omitempty"`
	Netns       string          `json:"netns,omitempty"`
	IfName      string          `json:"ifName,omitempty"`
	Args        string          `json:"args,omitempty"`
	Config      json.RawMessage `json:"config"`
	// AddError is set only in a DEL that rolls back an ADD. It holds the error with which the ADD failed in the plugin,
	// after it had succeeded in the agent.
	AddError string `json:"addError,omitempty"`
	// IsRetry is set in the ADD that follows CodeLeftoverHostPorts. That ADD proceeds even if the rules remain.
	IsRetry bool `json:"repeated,omitempty"`
}

// Request is a parsed and validated Call.
type Request struct {
	Command Command
	Key
	Netns string
	Pod   Pod
	// InfraContainerID is the kubelet's ID of the sandbox. It usually equals ContainerID.
	InfraContainerID string
	Config           NetConf
	AddError         string // copied from Call.AddError
	IsRetry          bool   // copied from Call.IsRetry
}

// NetConf is the network configuration that the runtime passes to the plugin.
type NetConf struct {
	CNIVersion string
	Name       string
	Type       string
	// Socket is the path of the agent's Unix socket.
	Socket string
	// PrevResult is the result of the previous plugin (ADD) or of the whole chain (CHECK, DEL).
	PrevResult *types100.Result
	// ValidAttachments lists the attachments that GC must keep. HasValidAttachments is true if the configuration has
	// that list, even if it is empty.
	ValidAttachments    []Key
	HasValidAttachments bool
	// Delegates lists the additional plugins that the pod needs, in ADD order.
	Delegates []Delegate
}

type rawConf struct {
	CNIVersion string          `json:"cniVersion"`
	Name       string          `json:"name"`
	Type       string          `json:"type"`
	Socket     string          `json:"socket"`
	PrevResult json.RawMessage `json:"prevResult"`
	Runtime    runtimeConf     `json:"runtimeConfig"`
	Valid      json.RawMessage `json:"cni.dev/valid-attachments"`
	// ValidOld is the same list as Valid, under the JSON key that the CNI specification originally used by mistake.
	ValidOld json.RawMessage `json:"cni.dev/attachments"`
}

// ParseConf parses a network configuration. Errors are of type *types.Error and name the invalid field.
func ParseConf(data []byte) (NetConf, error) {
	var raw rawConf
	if err := json.Unmarshal(data, &raw); err != nil {
		return NetConf{}, types.NewError(types.ErrDecodingFailure, "decode network configuration", err.Error())
	}
	conf := NetConf{CNIVersion: raw.CNIVersion, Name: raw.Name, Type: raw.Type, Socket: cmp.Or(raw.Socket, DefaultSocket)}
	if conf.CNIVersion == "" {
		return NetConf{}, invalidConfError("cniVersion", "is missing")
	}
	if err := utils.ValidateNetworkName(conf.Name); err != nil {
		return NetConf{}, invalidConfError("name", err.Error())
	}
	if !path.IsAbs(conf.Socket) {
		return NetConf{}, invalidConfError("socket", fmt.Sprintf("%q is not an absolute path", conf.Socket))
	}
	if err := conf.readPrevResult(raw.PrevResult); err != nil {
		return NetConf{}, err
	}
	conf.Delegates = raw.Runtime.delegates()
	valid := raw.Valid
	if valid == nil {
		valid = raw.ValidOld
	}
	if err := conf.readValidAttachments(valid); err != nil {
		return NetConf{}, err
	}
	return conf, nil
}

func (c *NetConf) readPrevResult(raw json.RawMessage) error {
	if len(raw) == 0 || string(raw) == "null" {
		return nil
	}
	prev, err := create.Create(c.CNIVersion, raw)
	if err != nil {
		return types.NewError(types.ErrDecodingFailure, "decode prevResult", err.Error())
	}
	c.PrevResult, err = types100.NewResultFromResult(prev)
	if err != nil {
		return types.NewError(types.ErrDecodingFailure, "convert prevResult", err.Error())
	}
	return nil
}

func (c *NetConf) readValidAttachments(raw json.RawMessage) error {
	if len(raw) == 0 {
		return nil
	}
	c.HasValidAttachments = true
	if err := json.Unmarshal(raw, &c.ValidAttachments); err != nil {
		return types.NewError(types.ErrDecodingFailure, "decode cni.dev/valid-attachments", err.Error())
	}
	for i, k := range c.ValidAttachments {
		if k.ContainerID == "" || k.IfName == "" {
			return invalidConfError(fmt.Sprintf("cni.dev/valid-attachments[%d]", i), "containerID or ifname is missing")
		}
	}
	return nil
}

// Parse parses and validates the call. Errors are of type *types.Error and name the invalid field or variable.
func (c Call) Parse() (Request, error) {
	conf, err := ParseConf(c.Config)
	if err != nil {
		return Request{}, err
	}
	r := Request{Command: c.Command, Config: conf, AddError: c.AddError, IsRetry: c.IsRetry}
	switch c.Command {
	case CommandAdd, CommandCheck, CommandDel:
		return c.parseAttachment(r)
	case CommandGC:
		if !conf.HasValidAttachments {
			return Request{}, invalidConfError("cni.dev/valid-attachments", "is missing: GC without it would free every attachment")
		}
		return r, nil
	case CommandStatus:
		return r, nil
	default:
		return Request{}, invalidEnvError("CNI_COMMAND", fmt.Sprintf("%q is not an operation of the agent", c.Command))
	}
}

func (c Call) parseAttachment(r Request) (Request, error) {
	r.Key = Key{ContainerID: c.ContainerID, IfName: c.IfName}
	if err := r.Validate(); err != nil {
		return Request{}, err
	}
	args, err := parseArgs(c.Args)
	if err != nil {
		return Request{}, err
	}
	r.Pod = Pod{Namespace: args["K8S_POD_NAMESPACE"], Name: args["K8S_POD_NAME"], UID: args["K8S_POD_UID"]}
	r.InfraContainerID = args["K8S_POD_INFRA_CONTAINER_ID"]
	r.Netns = c.Netns
	if c.Command == CommandDel {
		return r, nil
	}
	if !path.IsAbs(r.Netns) {
		return Request{}, invalidEnvError("CNI_NETNS", fmt.Sprintf("%q is not an absolute path", r.Netns))
	}
	if c.Command == CommandAdd && (r.Pod.Namespace == "" || r.Pod.Name == "") {
		return Request{}, invalidEnvError("CNI_ARGS", "K8S_POD_NAMESPACE or K8S_POD_NAME is missing")
	}
	if c.Command == CommandCheck && r.Config.PrevResult == nil {
		return Request{}, invalidConfError("prevResult", "is missing: CHECK needs it")
	}
	return r, nil
}

// Validate returns an error if the CNI specification does not allow the container ID or interface name.
func (k Key) Validate() error {
	if k.ContainerID == "" {
		return invalidEnvError("CNI_CONTAINERID", "is missing")
	}
	if err := utils.ValidateContainerID(k.ContainerID); err != nil {
		return invalidEnvError("CNI_CONTAINERID", err.Error())
	}
	if len(k.ContainerID) > maxContainerIDLen {
		return invalidEnvError("CNI_CONTAINERID", fmt.Sprintf("is longer than %d characters", maxContainerIDLen))
	}
	if err := utils.ValidateInterfaceName(k.IfName); err != nil {
		return invalidEnvError("CNI_IFNAME", err.Error())
	}
	return nil
}

// maxContainerIDLen limits the length of a container ID, to keep records small. Runtimes use 64 characters.
const maxContainerIDLen = 512

func parseArgs(s string) (map[string]string, error) {
	args := map[string]string{}
	for pair := range strings.SplitSeq(s, ";") {
		if pair == "" {
			continue
		}
		key, value, ok := strings.Cut(pair, "=")
		if !ok || key == "" {
			return nil, invalidEnvError("CNI_ARGS", fmt.Sprintf("%q is not KEY=VALUE", pair))
		}
		args[key] = value
	}
	return args, nil
}

func invalidEnvError(name, reason string) error {
	return types.NewError(types.ErrInvalidEnvironmentVariables, name+": invalid", name+" "+reason)
}

func invalidConfError(field, reason string) error {
	return types.NewError(types.ErrInvalidNetworkConfig, field+": invalid", field+" "+reason)
}

// ToError converts err to a CNI error. It keeps the code of a wrapped *types.Error, maps transient errors to "try again
// later", and maps all others to "internal error".
func ToError(err error) *types.Error {
	var cniErr *types.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &cniErr):
		if err == error(cniErr) {
			return cniErr
		}
		return types.NewError(cniErr.Code, err.Error(), "")
	case isTransient(err):
		return types.NewError(types.ErrTryAgainLater, "try again later", err.Error())
	default:
		return types.NewError(types.ErrInternal, "internal error", err.Error())
	}
}
