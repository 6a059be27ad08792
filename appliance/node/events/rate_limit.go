package events

import (
	"sync"
	"time"
)

// A frequent source may record RateEvents events per RateWindow. The operation log keeps only the
// newest events, so a flood would displace all others.
const (
	RateWindow = time.Minute
	RateEvents = 60
)

// RateLimit limits the events of one source. The zero value is ready to use.
type RateLimit struct {
	mu          sync.Mutex // guards what follows
	windowStart time.Time
	events      int
}

// Allow counts an event and reports whether it may be recorded.
func (l *RateLimit) Allow(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.windowStart) > RateWindow {
		l.windowStart, l.events = now, 0
	}
	l.events++
	return l.events <= RateEvents
}
