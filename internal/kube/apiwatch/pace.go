package apiwatch

import (
	"errors"
	"math/rand/v2"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

// RequestTimeout is how long a request waits for its response. It exceeds the API server's own default limit of one
// minute, so a response that takes longer is lost and not late.
const RequestTimeout = 70 * time.Second

const (
	// A watch lasts for minPeriod in a cluster of up to 100 nodes. In a larger one, the period grows, so that the rate of
	// requests from all nodes stays constant.
	minPeriod     = 30 * time.Second
	periodPerNode = 300 * time.Millisecond
	maxPeriod     = 5 * time.Minute

	// confirmationLead is how long before the end of a watch the server's version should be known. The server sends a
	// bookmark two seconds before the end. Before Kubernetes 1.31, its cache advances only with etcd's progress
	// notifications, which kubeadm sets to five seconds.
	confirmationLead = 8 * time.Second
	// shortWatchDuration is the shortest watch that gets a bookmark.
	shortWatchDuration = 3 * time.Second
	// minCheckInterval limits the rate of requested checks.
	minCheckInterval = 2 * time.Second
	// lagTolerance is how much later than the previous one a watch may end without counting as dead.
	lagTolerance = 10 * time.Second
	// staleMargin is added to the period to get the age at which a collection is stale. It leaves time for one list
	// after a silent watch.
	staleMargin = 20 * time.Second

	// listTimePerObject is the time per node and object over which precautionary lists are spread. It limits these
	// lists of all nodes together to about 2,000 objects per second and resource.
	listTimePerObject = 500 * time.Microsecond
	// relistPeriodDivisor limits the delay of a list without which the watch cannot resume to a fifth of the period,
	// because the node misses all changes meanwhile.
	relistPeriodDivisor = 5

	firstRetryDelay = 500 * time.Millisecond
	maxRetryDelay   = 8 * time.Second
)

// pace derives the timers of a Source from the size of the cluster.
type pace struct{ nodes int }

func (p pace) period(s State) time.Duration {
	if s.Auxiliary {
		return maxPeriod
	}
	return min(max(minPeriod, time.Duration(p.nodes)*periodPerNode), maxPeriod)
}

// watchDuration returns the period, shortened at random so that nodes that started together drift apart.
func (p pace) watchDuration(s State) time.Duration {
	period := p.period(s)
	return (period - rand.N(period/8)).Round(time.Second)
}

// listSpread returns the period over which the nodes spread their lists of a collection with this many objects.
func (p pace) listSpread(objects int) time.Duration {
	return time.Duration(p.nodes) * time.Duration(objects) * listTimePerObject
}

// shortListSpread is the spread of a list that cannot wait for listSpread.
func (p pace) shortListSpread(objects int) time.Duration {
	return min(p.listSpread(objects), p.period(State{})/relistPeriodDivisor)
}

// nextBackoff doubles the delay between attempts after a failure. If the server responded, the limits of the delay grow
// with the cluster, because the server may be overloaded. A failed connection puts no load on it.
func (p pace) nextBackoff(previous time.Duration, err error) time.Duration {
	scale := time.Duration(1)
	if isResponse(err) {
		scale = p.period(State{}) / minPeriod
	}
	return min(max(2*previous, scale*firstRetryDelay), scale*maxRetryDelay)
}

// isResponse reports whether the API server has sent an error.
func isResponse(err error) bool {
	var status apierrors.APIStatus
	return errors.As(err, &status)
}

func jitter(d time.Duration) time.Duration { return d/2 + rand.N(d/2) }
