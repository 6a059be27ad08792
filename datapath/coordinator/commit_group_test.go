package coordinator

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// GatherWithoutLimit makes the groups of an idle image wait for announced changes however busy the machine is.
func (c *Coordinator) GatherWithoutLimit(call protocol.Call) {
	c.images.find(call.Image).commits.maxWait = time.Hour
}

// The durations of a simulatedLog.
const (
	simulatedCommit = time.Millisecond
	simulatedPunch  = 20 * time.Microsecond
)

// simulatedLog counts changes and commits, on the fake clock.
type simulatedLog struct {
	*commitGroups
	changes, durable, commits atomic.Int64
	err                       error
}

func newSimulatedLog() *simulatedLog {
	l := &simulatedLog{}
	l.commitGroups = newCommitGroups(func() error {
		covered := l.changes.Load()
		time.Sleep(simulatedCommit)
		l.durable.Store(covered)
		l.commits.Add(1)
		return l.err
	})
	return l
}

func (l *simulatedLog) unmap(t *testing.T, block int) error {
	r := layout.Range{Off: int64(block), Len: 1}
	defer l.announce(r)()
	time.Sleep(simulatedPunch)
	number := l.changes.Add(1)
	err := l.commitChange(r)
	if l.durable.Load() < number {
		t.Error("CommitBeforeAnswer: no commit has covered the change")
	}
	return err
}

// Each answer is followed by the next UNMAP, so slowly that one has been punched before the next arrives.
func TestHostWithAFixedDepthNeedsOneCommitPerRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const depth, rounds = 16, 20
		l := newSimulatedLog()
		var host sync.WaitGroup
		for slot := range depth {
			host.Go(func() {
				for range rounds {
					time.Sleep(time.Duration(slot) * 5 * simulatedPunch)
					_ = l.unmap(t, slot)
				}
			})
		}
		host.Wait()
		if n := l.commits.Load(); n > rounds+2 {
			t.Errorf("%d commits for %d rounds", n, rounds)
		}
	})
}

func TestGroupsWaitOnlyBriefly(t *testing.T) {
	const alone = simulatedPunch + simulatedCommit
	burst := func(t *testing.T, l *simulatedLog) {
		var host sync.WaitGroup
		for slot := range 4 {
			host.Go(func() { _ = l.unmap(t, 1+slot) })
		}
		host.Wait()
	}
	other := layout.Range{Off: 9, Len: 1}
	for name, c := range map[string]struct {
		before func(*testing.T, *simulatedLog)
		wait   time.Duration
	}{
		"after a single UNMAP": {func(t *testing.T, l *simulatedLog) { _ = l.unmap(t, 0) }, 0},
		"after a burst":        {burst, simulatedCommit},
		"after a pause":        {func(t *testing.T, l *simulatedLog) { burst(t, l); time.Sleep(maxGathering) }, 0},
		"beside a long change": {func(_ *testing.T, l *simulatedLog) { l.announce(other) }, maxGathering},
		"beside a failing change": {
			func(_ *testing.T, l *simulatedLog) { time.AfterFunc(3*simulatedPunch, l.announce(other)) },
			2 * simulatedPunch,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newSimulatedLog()
			c.before(t, l)
			began := time.Now()
			if err := l.unmap(t, 0); err != nil || time.Since(began) != alone+c.wait {
				t.Errorf("%s: waited %v, want %v: %v", name, time.Since(began)-alone, c.wait, err)
			}
		})
	}
}

func TestFailedCommitFailsAllItsMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newSimulatedLog()
		l.err = unix.EIO
		var host sync.WaitGroup
		for slot := range 4 {
			host.Go(func() {
				if err := l.unmap(t, slot); !errors.Is(err, unix.EIO) {
					t.Errorf("unmap %d: %v", slot, err)
				}
			})
		}
		host.Wait()
		l.err = nil
		if err := l.unmap(t, 0); err != nil || l.commits.Load() != 2 {
			t.Errorf("%d commits: %v", l.commits.Load(), err)
		}
	})
}
