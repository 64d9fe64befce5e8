package cleartext

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/kithnet/kith/e2e/internal/cleartext/marker"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// Check starts servers on every node, and requires that every path between them works and is encrypted. The nodes' own
// connections and the exempt ports must be readable, so encryptNodes must be off. The nodes need the image flows.
// Check deletes its pods.
func Check(base *fixture.Cluster) {
	c := newTestCluster(base)
	defer c.MustKubectl("-n", namespace, "delete", "pods,services", "--all")
	c.requireNoCleartext(func() {
		c.startServers(c.nodes...)
		c.awaitPaths(c.tunneledPaths(allMessages()...))
	})
}

// requireNoCleartext captures the node network while do runs, and fails the test if any message but a control is
// readable. It then sends the controls, and requires that the capture finds each of them.
func (c testCluster) requireNoCleartext(do func()) {
	c.T.Helper()
	search, err := c.SearchUnderlay(marker.Text)
	c.Must(err)
	var controls []path
	// Report leaks even if do ends the test.
	defer func() {
		found, err := search.Stop()
		c.Must(errors.Join(err, checkLeaks(found), checkControlsAreReadable(found, controls)))
	}()
	do()
	c.awaitPaths(c.controlPaths())
	controls = c.controlPaths()
}

func checkLeaks(found map[string]int) error {
	var leaks []string
	for _, line := range slices.Sorted(maps.Keys(found)) {
		// A TCP segment can end inside a line, and so inside the prefix.
		isControl := strings.HasPrefix(line, controlPrefix) || strings.HasPrefix(controlPrefix, line)
		if !isControl {
			leaks = append(leaks, fmt.Sprintf("%s, in %d packets", line, found[line]))
		}
	}
	return listError("messages were readable on the node network", leaks)
}

func checkControlsAreReadable(found map[string]int, controls []path) error {
	var missing []string
	for _, p := range controls {
		for _, line := range []string{p.Name + marker.RequestSuffix, p.Name + marker.ReplySuffix} {
			if found[line] == 0 {
				missing = append(missing, line)
			}
		}
	}
	return listError("messages must stay outside the tunnel, but the capture did not find them", missing)
}

// listError returns nil for no items, and otherwise an error with their number and the first of them.
func listError(predicate string, items []string) error {
	const limit = 60
	if len(items) == 0 {
		return nil
	}
	return fmt.Errorf("%d %s:\n  %s", len(items), predicate, strings.Join(items[:min(len(items), limit)], "\n  "))
}

// awaitPaths waits until each path has had a reply, because kube-proxy and the tunnels need a moment after a change.
// It fails the test if a server sees the wrong source IP.
func (c testCluster) awaitPaths(paths []path) {
	c.T.Helper()
	var wrongSources []string
	c.Await(fmt.Sprint(len(paths), " paths work"), func() error {
		results, err := c.exchange(paths)
		if err != nil {
			return err
		}
		var failures []string
		paths = slices.DeleteFunc(slices.Clone(paths), func(p path) bool {
			r := results[p.Name]
			if !r.Source.IsValid() {
				failures = append(failures, p.Name+": "+r.Error)
			} else if p.wantSource.IsValid() && r.Source != p.wantSource {
				wrongSources = append(wrongSources, fmt.Sprintf("%s: got %s, want %s", p.Name, r.Source, p.wantSource))
			}
			return r.Source.IsValid()
		})
		return listError("paths fail", failures)
	})
	if err := listError("servers saw the wrong source IP", wrongSources); err != nil {
		c.T.Error(err)
	}
}

// exchange sends one request on each path, with kubectl exec. It returns the results by the name of the path, or an
// error if a client could not run.
func (c testCluster) exchange(paths []path) (map[string]marker.Result, error) {
	byClient := map[string][]path{}
	for _, p := range paths {
		byClient[p.client] = append(byClient[p.client], p)
	}
	results := map[string]marker.Result{}
	var errs []error
	var mu sync.Mutex
	var running sync.WaitGroup
	for client, paths := range byClient {
		running.Go(func() {
			got, err := c.execClient(client, paths)
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, err)
			for i, r := range got {
				results[paths[i].Name] = r
			}
		})
	}
	running.Wait()
	return results, errors.Join(errs...)
}

func (c testCluster) execClient(pod string, paths []path) (results []marker.Result, err error) {
	list, err := json.Marshal(paths)
	if err != nil {
		return nil, err
	}
	out, err := c.Kubectl(c.T.Context(), "-n", namespace, "exec", pod, "--", "/flows", "marker-exchange", string(list))
	if err != nil {
		return nil, errors.New(strings.ReplaceAll(err.Error(), string(list), "PATHS"))
	}
	return results, json.Unmarshal([]byte(out), &results)
}
