// Package podlabels classifies the label keys whose values differ among the pods of one workload, or change over time.
package podlabels

import (
	"slices"
	"strings"
)

// Keys that the built-in workload controllers add to their pods.
const (
	PodTemplateHash        = "pod-template-hash"
	ControllerRevisionHash = "controller-revision-hash" // on the pods of both DaemonSets and StatefulSets
	PodTemplateGeneration  = "pod-template-generation"  // on the pods of DaemonSets
	StatefulSetPodName     = "statefulset.kubernetes.io/pod-name"
	JobName                = "batch.kubernetes.io/job-name"
	UnprefixedJobName      = "job-name"
)

// IsAddedByController reports whether a built-in controller adds the key to distinguish replicas, runs or revisions.
func IsAddedByController(key string) bool {
	return slices.Contains([]string{
		PodTemplateHash, ControllerRevisionHash, PodTemplateGeneration, StatefulSetPodName, "apps.kubernetes.io/pod-index",
		JobName, UnprefixedJobName, "batch.kubernetes.io/controller-uid", "controller-uid", "batch.kubernetes.io/job-completion-index",
	}, key)
}

// Kind is a set of things that a volatile label can describe.
type Kind uint8

// The kinds of volatile labels.
const (
	Version  Kind = 1 << iota // the revision of the pod's template, application or chart
	Replica                   // one replica, or one run of a Job
	Tooling                   // the tool or the release track that deployed the pod
	Location                  // the zone or region of the pod's node
)

// volatileWords has the substrings that indicate each kind in a key's name, which is the part after the prefix.
var volatileWords = map[Kind][]string{
	Version: {"hash", "revision", "version", "generation", "chart"},
	Replica: {"job-name", "controller-uid", "pod-name", "pod-index", "completion-index"},
	Tooling: {"managed-by", "heritage", "track"},
}

// IsVolatile guesses from a key whether the label is of one of the given kinds. Unlike IsAddedByController, it also
// recognizes the labels of Helm, operators and users.
func IsVolatile(key string, kinds Kind) bool {
	name := key[strings.IndexByte(key, '/')+1:]
	for kind, words := range volatileWords {
		if kinds&kind != 0 && slices.ContainsFunc(words, func(word string) bool { return strings.Contains(name, word) }) {
			return true
		}
	}
	return kinds&Location != 0 && strings.HasPrefix(key, "topology.kubernetes.io/")
}
