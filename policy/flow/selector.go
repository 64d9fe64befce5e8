package flow

import (
	"errors"
	"net/netip"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
)

// Selector reports whether it selects a party.
type Selector func(Party) bool

// ParseSelector reads a selector as people write it: a namespace, NS/NAME, LABELS, NS/LABELS, or an address. A * stands for any
// text. A namespace's name has no dot, as the beginning of a label's key has, and a pod's no sign that a label selector needs.
func ParseSelector(text string) (Selector, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return func(p Party) bool { return p.Address == a.Unmap() }, nil
	}
	if block, err := netip.ParsePrefix(text); err == nil {
		return func(p Party) bool { return block.Contains(p.Address) }, nil
	}
	namespace, rest, slash := strings.Cut(text, "/")
	if strings.ContainsAny(namespace, ".=!,() ") {
		namespace, rest, slash = "*", text, true
	}
	inNamespace := Glob(namespace)
	within := func(p Party) bool { return p.pod() != "" && inNamespace(p.Namespace) }
	switch {
	case !slash:
		return within, nil
	case strings.ContainsAny(rest, "=!,() "):
		selector, err := labels.Parse(rest)
		if err != nil {
			return nil, err
		}
		return func(p Party) bool { return within(p) && selector.Matches(labels.Set(p.Labels)) }, nil
	}
	if strings.Contains(rest, "/") {
		return nil, errors.New("use a namespace, NS/NAME, LABELS, NS/LABELS, an address or a network")
	}
	matches := Glob(text)
	return func(p Party) bool { return matches(p.pod()) }, nil
}

// Glob matches texts in which * stands for any text.
func Glob(pattern string) func(string) bool {
	parts := strings.Split(pattern, "*")
	last := len(parts) - 1
	if last == 0 {
		return func(s string) bool { return s == pattern }
	}
	return func(s string) bool {
		rest, found := strings.CutPrefix(s, parts[0])
		for _, part := range parts[1:last] {
			if found {
				_, rest, found = strings.Cut(rest, part)
			}
		}
		return found && strings.HasSuffix(rest, parts[last])
	}
}
