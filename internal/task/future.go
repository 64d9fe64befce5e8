package task

import "sync"

// Future holds a value that is set once, possibly after readers start waiting for it. The zero value is ready to use.
type Future[T any] struct {
	mu    sync.Mutex
	value *T
	done  chan struct{}
}

// Set stores the value and closes the Done channel. It must be called at most once.
func (f *Future[T]) Set(value *T) {
	done := f.lockAndInit()
	defer f.mu.Unlock()
	f.value = value
	close(done)
}

// Get returns the value, or nil before Set.
func (f *Future[T]) Get() *T {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.value
}

// Done returns a channel that is closed by Set.
func (f *Future[T]) Done() <-chan struct{} {
	defer f.mu.Unlock()
	return f.lockAndInit()
}

// lockAndInit locks f.mu and returns the done channel, creating it if necessary. The caller must unlock f.mu.
func (f *Future[T]) lockAndInit() chan struct{} {
	f.mu.Lock()
	if f.done == nil {
		f.done = make(chan struct{})
	}
	return f.done
}
