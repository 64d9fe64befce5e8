package lint

import (
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// The values of Finding.key and Finding.cause that have several parts. Each type must be comparable. Values of
// different types are never equal, so the keys of two checks cannot collide.
type (
	addressKey struct{ client, address string }
	backendKey struct {
		target Object
		port   string
	}
	frontendKey struct {
		service string
		target  policy.Port
	}
	rulePortKey struct {
		direction policy.Direction
		port      policy.Port
	}
	rulePeerKey struct {
		direction        policy.Direction
		namespaces, pods selectorKey
	}
	unmatchedSelectorKey struct{ namespace, selector string }
	copiedLabelsKey      struct{ namespace, intendedLabels string }
	widerRuleKey         struct {
		owner Object
		field string
	}
	ingressDenialKey struct {
		code   Code
		reason string
	}
	egressDenialKey struct {
		code            Code
		policies        string
		namespace, host string // of the destination
	}
)

// selectorKey is the comparable form of a selector. A missing selector differs from an empty one.
type selectorKey struct {
	isSet bool
	text  string
}

func keyOfSelector(s labels.Selector) selectorKey {
	if s == nil {
		return selectorKey{}
	}
	return selectorKey{isSet: true, text: s.String()}
}

// connectionKey identifies a Connection.
type connectionKey struct {
	from, to           endpointKey
	protocol, deniedAt string
	port               uint16
}

func (c Connection) key() connectionKey {
	return connectionKey{from: c.From.key(), to: c.To.key(), protocol: c.Protocol, port: c.Port, deniedAt: strings.Join(c.DeniedAt, ",")}
}

// endpointKey identifies an Endpoint. It omits a workload's labels, which may change with each release.
type endpointKey struct{ kind, namespace, name, labels, host string }

func (e Endpoint) key() endpointKey {
	key := endpointKey{kind: e.Kind, namespace: e.Namespace, name: e.Name, host: e.Host}
	if e.Name == "" {
		key.labels = labels.Set(e.Labels).String()
	}
	return key
}
