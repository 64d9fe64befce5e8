package kube

import (
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

const (
	// maxCachedSelectors bounds a selectorCache. Equal selectors mostly occur in one namespace, and a list is sorted by
	// namespace, so a small cache finds most of them.
	maxCachedSelectors     = 4096
	maxCachedSelectorBytes = 512
)

// selectorCache lets policies share equal selectors, which would otherwise take half of the policies' memory. The zero
// value is ready to use, and a nil cache shares nothing.
type selectorCache struct {
	mu         sync.Mutex
	byEncoding map[string]labels.Selector
}

// parse returns the result of metav1.LabelSelectorAsSelector.
func (c *selectorCache) parse(s *metav1.LabelSelector) (labels.Selector, error) {
	if c == nil || s == nil || s.Size() > maxCachedSelectorBytes {
		return metav1.LabelSelectorAsSelector(s)
	}
	encoding, err := s.Marshal() // sorts matchLabels
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if known, ok := c.byEncoding[string(encoding)]; ok {
		return known, nil
	}
	parsed, err := metav1.LabelSelectorAsSelector(s)
	if err != nil {
		return nil, err
	}
	if c.byEncoding == nil || len(c.byEncoding) == maxCachedSelectors {
		c.byEncoding = map[string]labels.Selector{}
	}
	c.byEncoding[string(encoding)] = parsed
	return parsed, nil
}
