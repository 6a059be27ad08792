package model

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// moveEvent is something that a long run must have seen.
type moveEvent string

const (
	moveDone         moveEvent = "moves done"
	moveAcrossFault  moveEvent = "moves done across a fault"
	moveCanceled     moveEvent = "moves canceled"
	snapshotCompared moveEvent = "snapshots compared after a move"
	snapshotMidway   moveEvent = "snapshots taken during a move"
	deletionMidway   moveEvent = "snapshots deleted during a move"
	growthMidway     moveEvent = "images grown during a move"
)

var moveEvents = []moveEvent{
	moveDone, moveAcrossFault, moveCanceled, snapshotCompared, snapshotMidway, deletionMidway, growthMidway,
}

// moveFigures is what the movers have counted and measured.
type moveFigures struct {
	underLoad int // moves done while the hosts worked

	mu     sync.Mutex
	events map[moveEvent]int
	// Of each move without a fault: its longest hold, and the longest command of its image around its swap.
	holds, commands []time.Duration
	holdsInFaults   []time.Duration
}

func (f *moveFigures) add(event moveEvent) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.events == nil {
		f.events = map[moveEvent]int{}
	}
	f.events[event]++
}

func (f *moveFigures) count(event moveEvent) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.events[event]
}

func (f *moveFigures) addSwap(calm bool, hold, command time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !calm {
		f.holdsInFaults = append(f.holdsInFaults, hold)
		return
	}
	f.holds = append(f.holds, hold)
	if command > 0 {
		f.commands = append(f.commands, command)
	}
}

func (f *moveFigures) String() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return fmt.Sprintf("%v; %d moves under the hosts\nlongest holds without a fault: %s\n"+
		"longest commands around those swaps: %s\nlongest holds of moves across a fault: %s",
		f.events, f.underLoad, spread(f.holds), spread(f.commands), spread(f.holdsInFaults))
}

func spread(times []time.Duration) string {
	if len(times) == 0 {
		return "none"
	}
	sorted := slices.Sorted(slices.Values(times))
	at := func(percent int) time.Duration { return sorted[(len(sorted)-1)*percent/100].Round(time.Millisecond) }
	return fmt.Sprintf("median %v, p99 %v, at most %v, of %d", at(50), at(99), at(100), len(sorted))
}
