package manifest

import (
	"cmp"
	"strconv"

	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
)

// catalog returns the objects that names can refer to. It omits terminated pods.
func (o *objectSet) catalog() (c names.Catalog) {
	for _, ns := range o.cluster.Namespaces {
		c.Objects = append(c.Objects, names.Object{Kind: names.Namespace, Name: ns.Name})
	}
	for _, n := range o.cluster.Nodes {
		c.Objects = append(c.Objects, names.Object{Kind: names.Node, Name: n.Name})
	}
	for _, w := range o.workloads {
		c.Objects = append(c.Objects, names.Object{Kind: names.Kind(w.kind), Namespace: w.template.Namespace, Name: w.template.Name})
	}
	for _, p := range o.pods {
		pod := names.Object{Kind: names.Pod, Namespace: p.Namespace, Name: p.Name, Labels: p.Labels, Controller: flow.InferWorkload(p.Name, p.Labels)}
		if p.owner != nil {
			pod.Controller = p.owner.Kind + "/" + p.owner.Name
		}
		if !p.finished {
			c.Objects = append(c.Objects, pod)
		}
	}
	for _, s := range o.services {
		spec := names.ServiceSpec{Namespace: s.Metadata.Namespace, Name: s.Metadata.Name, Selector: s.Spec.Selector, ExternalName: s.Spec.ExternalName}
		spec.Headless = s.Spec.ClusterIP == "None"
		for _, p := range s.Spec.Ports {
			spec.Ports = append(spec.Ports, names.ServicePort{
				Protocol: cmp.Or(p.Protocol, "TCP"), Number: p.Port, Target: cmp.Or(p.TargetPort, strconv.Itoa(int(p.Port))),
			})
		}
		c.Services = append(c.Services, spec)
	}
	return c
}
