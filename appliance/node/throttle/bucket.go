package throttle

import (
	"sync"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/metrics"
	"lunar/iscsi/scsi"
)

// amounts has a value for each of the two things that a limit bounds: commands, then bytes.
type amounts [2]float64

func both(v float64) amounts { return amounts{v, v} }

const (
	// bucketDepth is for how long a bucket fills, so that a late timer or a slow answer costs nothing.
	bucketDepth = 100 * time.Millisecond
	// idleAfter is the time without a command after which a node stops reporting an image.
	idleAfter = 2 * time.Second
)

// bucket is a token bucket for this node's share of one image. A command may run once all commands
// before it are paid for, so that one of any size passes, and those after it wait the longer.
type bucket struct {
	now  func() time.Time
	wake func() // tells that the bucket has become busy; does not block

	mu      sync.Mutex // guards what follows; held briefly
	limit   records.IOLimit
	share   amounts // of the limit; above 1 during a burst
	charged amounts // total of all commands
	granted amounts // total of all tokens
	filled  time.Time

	busy       bool // it is being reported
	lastCharge time.Time
	reported   amounts // the total paid at reportedAt
	reportedAt time.Time

	waits metrics.LimitWaits
}

func newBucket(limit records.IOLimit, share float64, now func() time.Time, wake func()) *bucket {
	b := &bucket{now: now, wake: wake, limit: limit, share: both(share), filled: now()}
	for i := range b.granted {
		b.granted[i] = b.rate(i) * bucketDepth.Seconds()
	}
	return b
}

// full returns the whole limit per second, or 0 if there is none.
func (b *bucket) full(i int) float64 {
	return float64(max(0, [...]int64{b.limit.IOPS, b.limit.Bandwidth}[i]))
}

func (b *bucket) rate(i int) float64 { return b.full(i) * b.share[i] }

// fill adds the tokens up to now, and returns that time.
func (b *bucket) fill() time.Time {
	now := b.now()
	passed := now.Sub(b.filled).Seconds()
	b.filled = now
	for i := range b.granted {
		if rate := b.rate(i); rate > 0 {
			b.granted[i] = min(b.granted[i]+rate*passed, b.charged[i]+rate*bucketDepth.Seconds())
		} else {
			b.granted[i] = b.charged[i]
		}
	}
	return now
}

// paid returns the total that was both charged and granted.
func (b *bucket) paid() amounts {
	return amounts{min(b.charged[0], b.granted[0]), min(b.charged[1], b.granted[1])}
}

// Charge implements scsi.Throttle.
func (b *bucket) Charge(n int64) scsi.Turn {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lastCharge = b.fill()
	if !b.busy {
		b.busy, b.reported, b.reportedAt = true, b.paid(), b.lastCharge
		b.wake()
	}
	turn := scsi.Turn{Commands: b.charged[0], Bytes: b.charged[1]}
	b.charged[0]++
	b.charged[1] += float64(n)
	return turn
}

// Delay implements scsi.Throttle.
func (b *bucket) Delay(t scsi.Turn) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fill()
	return b.delay(t)
}

func (b *bucket) delay(t scsi.Turn) time.Duration {
	var seconds float64
	for i, due := range (amounts{t.Commands, t.Bytes}) {
		if due > b.granted[i] {
			seconds = max(seconds, (due-b.granted[i])/b.rate(i))
		}
	}
	return time.Duration(min(seconds, time.Hour.Seconds()) * float64(time.Second))
}

// Waited implements scsi.Throttle. A command that has waited for as long as any may cancels the debt
// before it. That would otherwise grow for as long as the overload lasts, and punish the host after it.
func (b *bucket) Waited(t scsi.Turn, d time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waits.Commands++
	b.waits.Time += d
	if b.delay(t) > 0 {
		b.waits.Overdue++
	}
	if d >= scsi.MaxThrottleWait {
		b.granted = amounts{max(b.granted[0], t.Commands), max(b.granted[1], t.Bytes)}
	}
}

// setLimit changes the limit. The zero limit lets all commands pass.
func (b *bucket) setLimit(limit records.IOLimit) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if limit != b.limit {
		b.fill()
		b.limit = limit
		b.reportedAt, b.reported = b.fill(), b.paid() // what was used before is no part of this limit
	}
}

// report returns what was used since the last report, or false if the bucket is idle.
func (b *bucket) report() (u usage, busy bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.busy {
		return u, false
	}
	now, paid := b.fill(), b.paid()
	u.Span, u.Burst = now.Sub(b.reportedAt), b.limit.Burst
	for i := range paid {
		if full := b.full(i); full > 0 {
			u.Used[i], u.Wants[i] = max(0, paid[i]-b.reported[i])/full, b.charged[i] > b.granted[i]
		}
	}
	b.reported, b.reportedAt = paid, now
	return u, true
}

// setShare applies the answer to the report u. A bucket that has become idle takes the even share
// instead, with which it will begin again.
func (b *bucket) setShare(u *usage, share amounts, even float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if now := b.fill(); u.idle() && now.Sub(b.lastCharge) >= idleAfter {
		b.busy, share = false, both(even)
	}
	b.share = share
}

func (b *bucket) waitCounts() metrics.LimitWaits {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waits
}
