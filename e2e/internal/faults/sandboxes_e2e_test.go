//go:build e2e

package faults

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"sync"
	"time"
)

// sandboxResultPattern matches containerd's log line for the outcome of a sandbox creation, which includes CNI ADD.
var sandboxResultPattern = regexp.MustCompile(`time="([^"]+)".* msg="RunPodSandbox for .*?[nN]ame:(?:\\")?([a-z0-9-]+).* (failed, error|returns sandbox id)`)

// sandboxLog follows containerd's log on each node to learn which pod sandboxes failed to start. Events would be
// incomplete during an API outage, and a pod's phase does not distinguish a failure from a kubelet that has not tried
// yet.
type sandboxLog struct {
	mu           sync.Mutex
	offsets      map[string]int64 // bytes read so far, by log file path
	attempted    map[string]bool
	failing      map[string]interval // ongoing sandbox failures, by pod name
	pastFailures []failedStart
}

func newSandboxLog(paths []string) *sandboxLog {
	s := &sandboxLog{offsets: map[string]int64{}, attempted: map[string]bool{}, failing: map[string]interval{}}
	for _, path := range paths {
		s.offsets[path] = 0
	}
	return s
}

// readNewLines processes the log lines that were appended since the last call. The caller holds mu.
func (s *sandboxLog) readNewLines() error {
	for path, offset := range s.offsets {
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		text, err := io.ReadAll(io.NewSectionReader(file, offset, 1<<40))
		if err := errors.Join(err, file.Close()); err != nil {
			return err
		}
		text = text[:bytes.LastIndexByte(text, '\n')+1]
		s.offsets[path] += int64(len(text))
		for _, match := range sandboxResultPattern.FindAllStringSubmatch(string(text), -1) {
			at, err := time.Parse(time.RFC3339Nano, match[1])
			if err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
			pod := match[2]
			s.attempted[pod] = true
			switch failures, failing := s.failing[pod]; {
			case match[3] == "failed, error" && failing:
				s.failing[pod] = interval{failures.from, at}
			case match[3] == "failed, error":
				s.failing[pod] = interval{at, at}
			case failing:
				s.pastFailures = append(s.pastFailures, failedStart{pod, failures})
				delete(s.failing, pod)
			}
		}
	}
	return nil
}

func (s *sandboxLog) requireAttempt(pod string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.readNewLines(); err != nil || s.attempted[pod] {
		return err
	}
	return fmt.Errorf("containerd has logged no result for pod %s", pod)
}

func (s *sandboxLog) isFailing(pod string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, failing := s.failing[pod]
	return failing
}

// addToHistory sets h.failedStarts to the sandbox failures that lasted into h's time span.
func (s *sandboxLog) addToHistory(h *roundHistory) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.readNewLines()
	h.failedStarts = slices.Clone(s.pastFailures)
	for pod, failures := range s.failing {
		h.failedStarts = append(h.failedStarts, failedStart{pod, failures})
	}
	h.failedStarts = slices.DeleteFunc(h.failedStarts, func(f failedStart) bool { return f.to.Before(h.from) })
	return err
}
