package filllog

import (
	"sync"
	"sync/atomic"

	"lunar/datapath/layout"
)

// maxLoggedFills is how many fills are remembered. A read that outlasts more of them is repeated.
const maxLoggedFills = 1024

// Log lists an image's latest fills of shared units. Only the image's writer adds to it.
type Log struct {
	begun, ended atomic.Uint64 // count the fills

	mu    sync.Mutex     // guards units, and changes of begun
	units []layout.Range // by a fill's number modulo maxLoggedFills
}

// Begin records fills that are about to be written.
func (l *Log) Begin(units []layout.Range) {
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

// End records that all fills have been written, or have failed.
func (l *Log) End() { l.ended.Store(l.begun.Load()) }

// Stamp is called before a read, for MovedSince.
func (l *Log) Stamp() uint64 { return l.ended.Load() }

// MovedSince reports whether a fill may have moved blocks of r since stamp was taken.
func (l *Log) MovedSince(stamp uint64, r layout.Range) bool {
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
