package names

import (
	"fmt"
	"slices"
)

// Catalog is a set of objects in which names are resolved.
type Catalog struct {
	Objects  []Object // namespaces, nodes, pods and workloads
	Services []ServiceSpec
}

// HasNamespace reports whether the catalog contains the namespace, or an object in it.
func (c Catalog) HasNamespace(name string) bool {
	return slices.ContainsFunc(c.all(), Name{Kind: Namespace, Namespace: name, Name: name}.Matches)
}

func (c Catalog) all() []Object {
	all := slices.Clone(c.Objects)
	for _, s := range c.Services {
		all = append(all, s.Object())
	}
	return all
}

// Check returns a *NotFoundError if n, or its namespace, matches nothing in the catalog.
func (c Catalog) Check(n Name) error {
	all := c.all()
	if slices.ContainsFunc(all, n.Matches) {
		return nil
	}
	if n.Kind != Namespace && n.Namespace != "" && !c.HasNamespace(n.Namespace) {
		return NamespaceNotFound(n, all)
	}
	return NotFound(n, all)
}

// Pods returns the pods that n refers to, which for a Service are those that it selects. It returns an error if there
// are none.
func (c Catalog) Pods(n Name) (pods []Object, err error) {
	if err := c.Check(n); err != nil {
		return nil, err
	}
	selectors := []Name{n}
	for _, s := range c.Services {
		if selected, ok := s.Pods(); ok && n.Kind == Service && n.Matches(s.Object()) {
			selectors = append(selectors, selected)
		}
	}
	for _, o := range c.Objects {
		if o.Kind == Pod && slices.ContainsFunc(selectors, func(s Name) bool { return s.Matches(o) }) {
			pods = append(pods, o)
		}
	}
	if len(pods) == 0 {
		return nil, fmt.Errorf("%s has no running pods", n)
	}
	return pods, nil
}
