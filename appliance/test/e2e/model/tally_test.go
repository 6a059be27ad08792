package model

import (
	"errors"
	"fmt"
	"strings"
	"sync"
)

// resultCounts counts the results of operations.
type resultCounts struct {
	mu                    sync.Mutex
	done, failed, skipped map[string]int // by operation
	setbacks              map[setback]int
}

func newTally() *resultCounts {
	return &resultCounts{
		done: map[string]int{}, failed: map[string]int{}, skipped: map[string]int{}, setbacks: map[setback]int{},
	}
}

func (t *resultCounts) count(operation string, result error) {
	t.countSetback(result)
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case result == nil:
		t.done[operation]++
	case errors.Is(result, errSkipped):
		t.skipped[operation]++
	default:
		t.failed[operation]++
	}
}

func (t *resultCounts) countSetback(result error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := setback(""); errors.As(result, &s) {
		t.setbacks[s]++
	}
}

func (t *resultCounts) successes(operation string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.done[operation]
}

func (t *resultCounts) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var out strings.Builder
	fmt.Fprintf(&out, "%-28s %7s %7s %7s\n", "operation", "done", "failed", "skipped")
	for _, o := range operations {
		fmt.Fprintf(&out, "%-28s %7d %7d %7d\n", o.name, t.done[o.name], t.failed[o.name], t.skipped[o.name])
	}
	fmt.Fprintf(&out, "setbacks: %v", t.setbacks)
	return out.String()
}
