package ui

import (
	"context"
	"maps"
	"sync"
	"time"
)

const (
	// firstLoadWait is how long requests wait for a value that has never been loaded.
	firstLoadWait = time.Second
	// A value is loaded again after refreshInterval, or after retryInterval if that has failed.
	refreshInterval, retryInterval = 30 * time.Second, 3 * time.Second
	// pausePerLoadTime lengthens refreshInterval for a slow load, such as that of a large cluster's histories.
	pausePerLoadTime = 10
)

// cache loads values in the background, so that a hanging API server does not delay the view that reports it.
type cache[K comparable, V any] struct {
	mu    sync.Mutex
	items map[K]*cacheItem[V]
}

// loaded is the state of a cached value. After an error, value is the result of the last successful load.
type loaded[V any] struct {
	value     V
	err       error
	isPending bool // the first load has not finished
}

type cacheItem[V any] struct {
	loaded[V]
	ready     context.Context // done after the first load, or after firstLoadWait
	markReady context.CancelFunc
	isLoading bool
	expires   time.Time
}

// get returns the value of key, and starts to load it if it is missing or old.
func (c *cache[K, V]) get(ctx context.Context, key K, load func(context.Context) (V, error)) loaded[V] {
	ctx = context.WithoutCancel(ctx)
	c.mu.Lock()
	maps.DeleteFunc(c.items, func(_ K, item *cacheItem[V]) bool {
		return !item.isLoading && time.Since(item.expires) > 10*refreshInterval
	})
	item := c.items[key]
	if item == nil {
		if c.items == nil {
			c.items = map[K]*cacheItem[V]{}
		}
		item = &cacheItem[V]{loaded: loaded[V]{isPending: true}}
		item.ready, item.markReady = context.WithTimeout(ctx, firstLoadWait)
		c.items[key] = item
	}
	if !item.isLoading && time.Now().After(item.expires) {
		item.isLoading = true
		go func() {
			defer item.markReady()
			start := time.Now()
			value, err := load(ctx)
			c.store(item, value, err, max(refreshInterval, pausePerLoadTime*time.Since(start)))
		}()
	}
	c.mu.Unlock()
	<-item.ready.Done()
	c.mu.Lock()
	defer c.mu.Unlock()
	return item.loaded
}

func (c *cache[K, V]) store(item *cacheItem[V], value V, err error, lifetime time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	item.isLoading, item.isPending = false, false
	item.err, item.expires = err, time.Now().Add(retryInterval)
	if err == nil {
		item.value, item.expires = value, time.Now().Add(lifetime)
	}
}
