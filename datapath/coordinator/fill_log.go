package coordinator

import (
	"sync"
	"sync/atomic"

	"lunar/datapath/layout"
)

// A fill moves shared blocks that no host has written, and XFS does not wait for reads of them. Such a
// read may reach the old block when its other owner has overwritten or freed it. So a read through the
// file is repeated if a fill of its range ran meanwhile. Other nodes have returned the range before.

// maxLoggedFills is how many fills are remembered. A read that outlasts more of them is repeated.
const maxLoggedFills = 1024

// fillLog lists an image's latest fills of shared units. Only the image's writer adds to it.
type fillLog struct {
	begun, ended atomic.Uint64 // count the fills

	mu    sync.Mutex     // guards units, and changes of begun
	units []layout.Range // by a fill's number modulo maxLoggedFills
}

// begin records fills that are about to be written.
func (l *fillLog) begin(units []layout.Range) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, u := range units {
		if n := l.begun.Add(1) - 1; n < maxLoggedFills {
			l.units = append(l.units, u)
		} else {
			l.units[n%maxLoggedFills] = u
		}
	}
}

// end records that all fills have been written, or have failed.
func (l *fillLog) end() { l.ended.Store(l.begun.Load()) }

// stamp is called before a read, for movedSince.
func (l *fillLog) stamp() uint64 { return l.ended.Load() }

// movedSince reports whether a fill may have moved blocks of r since stamp was taken.
func (l *fillLog) movedSince(stamp uint64, r layout.Range) bool {
	if l.begun.Load() == stamp {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	begun := l.begun.Load()
	for n := stamp; n < begun; n++ {
		if begun-n > maxLoggedFills || l.units[n%maxLoggedFills].Overlaps(r) {
			return true
		}
	}
	return false
}
