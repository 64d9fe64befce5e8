// Package deploytest checks that Helm, kustomize and the plain manifest install the same objects.
//
// The Helm chart deploy/helm/kith is the source. deploy/kith.yaml is the chart rendered with its default values, and
// the kustomization builds on that file. This is a separate module because Helm and kustomize are large dependencies.
package deploytest
