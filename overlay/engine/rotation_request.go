package engine

import "fmt"

// RotationRequestStore persists an operator's request for a key rotation, as the requested key generation (rotation
// counter). A rotation can wait a long time for other nodes, and the request must survive an agent restart during that
// wait. LoadRotationRequest returns 0 if no request is stored.
type RotationRequestStore interface {
	LoadRotationRequest() (generation uint32, err error)
	SaveRotationRequest(generation uint32) error
}

// RequestRotation stores a request to rotate this node's keys to the next generation, and returns that generation. All
// other nodes then rotate too. If RequestRotation returns an error, no rotation starts.
func (l *Lanes) RequestRotation() (uint32, error) {
	_, current := l.keys.Public()
	if err := l.saveRotationRequest(current + 1); err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	_, current = l.keys.Public() // a rotation may have ended during the write
	l.requestedGeneration = current + 1
	l.changed.Notify()
	return l.requestedGeneration, nil
}

func (l *Lanes) saveRotationRequest(generation uint32) error {
	if l.requests == nil {
		return nil
	}
	if err := l.requests.SaveRotationRequest(generation); err != nil {
		return fmt.Errorf("store the key rotation request: %w", err)
	}
	return nil
}

// renumberKeys gives the current keys a later generation. Operators take a higher generation for a rotation, so it also
// requests one, which takes place even if the peer that is ahead disappears. The request is stored first, so that no
// crash leaves the new number without it. A request for a later generation is kept.
//
// The new request replaces an operator's pending one, which is lost if the agent crashes between the two writes and
// every peer that was ahead disappears. kith status then shows the old generation.
func (l *Lanes) renumberKeys(generation uint32) error {
	l.mu.Lock()
	requested := max(l.requestedGeneration, generation+1)
	l.mu.Unlock()
	if err := l.saveRotationRequest(requested); err != nil {
		return err
	}
	if err := l.keys.Renumber(generation); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requestedGeneration = max(l.requestedGeneration, requested)
	l.changed.Notify()
	return nil
}

// resumeRotationRequest restores the last rotation request that the agent accepted before it restarted. A request takes
// effect only while it is for the next generation. A node that has lost its keys starts again at the first generation,
// so it catches up with its peers and then carries out the request.
func (l *Lanes) resumeRotationRequest() {
	if l.requests == nil {
		return
	}
	requested, err := l.requests.LoadRotationRequest()
	if err != nil {
		l.log.Warn("ignoring the stored key rotation request; run kith mesh rotate again if one was pending", "error", err)
		return
	}
	l.requestedGeneration = requested
}
