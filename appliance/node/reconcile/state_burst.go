package reconcile

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// A start or an outage changes the state of all volumes on all nodes, which would overwrite the cluster log. So a node
// records only the first changes of such a burst, and then one summary. Its own log has every change.
const (
	burstVolumes = 4                // volumes whose changes are recorded singly
	burstQuiet   = 10 * time.Second // without a change; ends a burst
	burstLimit   = time.Minute      // after which a burst is summarized although it continues
	maxNamed     = 8                // volumes in a list of names
)

// stateBurst decides which changes of state reach the cluster log. The zero value is ready to use.
type stateBurst struct {
	mu          sync.Mutex // guards what follows
	began, last time.Time
	single      []string          // the volumes whose changes are recorded
	omitted     map[string]string // the latest state of the other volumes
}

// admit notes that a volume has a new state, and reports whether the change gets its own events.
func (b *stateBurst) admit(now time.Time, volume, state string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.single) == 0 {
		b.began = now
		b.omitted = map[string]string{}
	}
	b.last = now
	switch {
	case slices.Contains(b.single, volume):
	case len(b.single) < burstVolumes:
		b.single = append(b.single, volume)
	default:
		b.omitted[volume] = state
		return false
	}
	return true
}

// finish ends a burst that is over, and returns the states of its omitted volumes. Otherwise it returns "".
func (b *stateBurst) finish(now time.Time) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if now.Sub(b.last) < burstQuiet && now.Sub(b.began) < burstLimit {
		return ""
	}
	byState := map[string][]string{}
	for volume, state := range b.omitted {
		byState[state] = append(byState[state], volume)
	}
	b.single = nil
	b.omitted = nil
	var parts []string
	for _, state := range slices.Sorted(maps.Keys(byState)) {
		parts = append(parts, state+": "+nameList(byState[state]))
	}
	return strings.Join(parts, "; ")
}

// nameList sorts names and lists at most maxNamed of them.
func nameList(names []string) string {
	slices.Sort(names)
	list := strings.Join(names[:min(len(names), maxNamed)], ", ")
	if more := len(names) - maxNamed; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	return list
}
