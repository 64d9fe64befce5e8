package controller

import (
	"time"

	"github.com/kithnet/kith/policy/reset"
)

const (
	// MaxEnds limits the ends that wait for a reset.
	MaxEnds = 1 << 16
	// firstTimeout exceeds the time for which Linux answers only one probe (net.ipv4.tcp_invalid_ratelimit).
	firstTimeout = 600 * time.Millisecond
	// The timeout stops growing at maxTimeout, because a host may answer only 1,000 probes in each second
	// (net.ipv4.tcp_challenge_ack_limit). The response to an earlier attempt still counts.
	maxTimeout  = 4 * firstTimeout
	maxAttempts = 12
)

// job is an end that waits for its reset.
type job struct {
	reset.Notice
	peerVeth     string              // of the local pod that had the end's remote IP when the job was queued, if any
	notifiedNode string              // the node that was last sent the notice, if any
	response     reset.ProbeResponse // to the probe, once resets is positive
	resets       int                 // the RSTs that were sent
	attempts     int
	due          time.Time
}

// queue holds jobs until their next attempt. First attempts precede retries, so that silent ends delay no others.
type queue struct {
	jobs       map[reset.Socket]*job
	byAttempts [maxAttempts + 1][]*job // each in the order of job.due; may include removed jobs
}

// add queues a job, unless its end already has one. It returns false if the queue is full.
func (q *queue) add(j *job) bool {
	if q.jobs[j.Socket] != nil {
		return true
	}
	if len(q.jobs) >= MaxEnds {
		return false
	}
	if q.jobs == nil {
		q.jobs = map[reset.Socket]*job{}
	}
	q.jobs[j.Socket] = j
	q.byAttempts[0] = append(q.byAttempts[0], j)
	return true
}

func (q *queue) remove(s reset.Socket) {
	if delete(q.jobs, s); len(q.jobs) == 0 {
		*q = queue{}
	}
}

// takeDue returns up to limit jobs whose time has come. It counts an attempt for each, and schedules the next one. The
// caller must remove those with more than maxAttempts.
func (q *queue) takeDue(now time.Time, limit int) (due []*job) {
	for attempts := range q.byAttempts {
		waiting := &q.byAttempts[attempts]
		for ; len(due) < limit && len(*waiting) > 0 && !(*waiting)[0].due.After(now); *waiting = (*waiting)[1:] {
			j := (*waiting)[0]
			if q.jobs[j.Socket] != j {
				continue
			}
			j.attempts++
			j.due = now.Add(min(firstTimeout<<attempts, maxTimeout))
			if due = append(due, j); j.attempts <= maxAttempts {
				q.byAttempts[j.attempts] = append(q.byAttempts[j.attempts], j)
			}
		}
	}
	return due
}

// next returns when the next job may be due, or the zero time if there is none.
func (q *queue) next() (at time.Time) {
	for _, waiting := range q.byAttempts {
		if len(waiting) > 0 {
			at = earlier(at, waiting[0].due)
		}
	}
	return at
}

// earlier returns the earlier of two times, where the zero time means never.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// timerAt returns a channel that receives at a time, but not before notBefore. It never receives for the zero time.
func timerAt(at, notBefore time.Time) <-chan time.Time {
	if at.IsZero() {
		return nil
	}
	return time.After(max(time.Until(at), time.Until(notBefore)))
}
