package frontend

import (
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
)

// The labels by which a pod of k3s's ServiceLB names its Service (pkg/cloudprovider/servicelb.go in k3s).
const (
	serviceLBNameLabel      = "svccontroller.k3s.cattle.io/svcname"
	serviceLBNamespaceLabel = "svccontroller.k3s.cattle.io/svcnamespace"
)

// ServiceLBLabels returns the labels that select a pod of k3s's ServiceLB, or nil for another pod. They leave out the
// label app, which contains the Service's UID, and so changes if the Service is created again.
func ServiceLBLabels(podLabels map[string]string) map[string]string {
	name, namespace := podLabels[serviceLBNameLabel], podLabels[serviceLBNamespaceLabel]
	if name == "" || namespace == "" {
		return nil
	}
	return map[string]string{serviceLBNameLabel: name, serviceLBNamespaceLabel: namespace}
}

// ServiceLBSelector returns the selector for the ServiceLB pods of all Services.
func ServiceLBSelector() labels.Selector {
	hasService, _ := labels.NewRequirement(serviceLBNameLabel, selection.Exists, nil) // the key is valid
	return labels.NewSelector().Add(*hasService)
}

// IsServiceLBPod reports whether a pod is one with which ServiceLB forwards the outside clients of the port's Service.
func (p Port) IsServiceLBPod(podLabels map[string]string) bool {
	return p.IsLoadBalancer && podLabels[serviceLBNameLabel] == p.Service && podLabels[serviceLBNamespaceLabel] == p.Namespace
}
