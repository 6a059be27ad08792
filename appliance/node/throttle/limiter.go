package throttle

import (
	"context"
	"iter"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/export"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/internal/clock"
	"lunar/iscsi/scsi"
)

// Deps holds the arguments of NewLimiter.
type Deps struct {
	Node    string // this node's name
	Log     *slog.Logger
	Peers   *peers.Client
	Volumes *volumes.Table
	Units   iter.Seq[export.ServedUnit]
}

// Limiter keeps a bucket for each limited image that this node serves.
type Limiter struct {
	deps Deps
	wake chan struct{} // a bucket has become busy

	mu      sync.Mutex // guards buckets and files
	buckets map[imageKey]*bucket
	files   map[*FileLimit]struct{}

	sleepers atomic.Int32 // requests for files that wait for their turn

	ledgerMu sync.Mutex
	ledger   ledger
}

// NewLimiter returns a Limiter. It starts no goroutine.
func NewLimiter(d Deps) *Limiter {
	return &Limiter{
		deps: d,
		wake: make(chan struct{}, 1), buckets: map[imageKey]*bucket{}, files: map[*FileLimit]struct{}{},
	}
}

// Refresh gives the units and the open files the limits in this node's records of the volumes.
func (l *Limiter) Refresh() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.buckets) == 0 && !l.anyLimits() {
		return
	}
	unused := maps.Clone(l.buckets)
	use := func(key imageKey) *bucket {
		b := l.bucketOf(key)
		if b != nil {
			delete(unused, key)
		}
		return b
	}
	for u := range l.deps.Units {
		if b := use(imageKey{u.VolumeID, u.Path}); b != nil {
			u.Unit.SetThrottle(b)
		} else {
			u.Unit.SetThrottle(nil)
		}
	}
	for f := range l.files {
		f.bucket.Store(use(f.key))
	}
	for key, b := range unused {
		b.setLimit(records.IOLimit{}) // commands may still wait for it
		delete(l.buckets, key)
	}
}

// anyLimits reports whether any image or folder has a limit.
func (l *Limiter) anyLimits() bool {
	for _, v := range l.deps.Volumes.All() {
		if r := v.Record(); len(r.OwnIOLimits()) > 0 {
			return true
		}
	}
	return false
}

// bucketOf returns an image's bucket with its present limit, or nil if it has none. The caller holds mu.
func (l *Limiter) bucketOf(key imageKey) *bucket {
	v := l.deps.Volumes.ByID(key.Volume)
	if v == nil {
		return nil
	}
	record := v.Record()
	limit := record.IOLimit(key.Path)
	if limit.IOPS <= 0 && limit.Bandwidth <= 0 {
		return nil
	}
	b := l.buckets[key]
	if b == nil {
		b = newBucket(limit, l.sharers().even(), time.Now, l.wakeUp)
		l.buckets[key] = b
	}
	b.setLimit(limit)
	return b
}

func (l *Limiter) wakeUp() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

func (l *Limiter) allBuckets() map[imageKey]*bucket {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.buckets)
}

// Waits returns the counts of each limited image that this node serves, by VOLUME/PATH in valid UTF-8.
func (l *Limiter) Waits() map[string]metrics.LimitWaits {
	out, names := map[string]metrics.LimitWaits{}, l.deps.Volumes.Names()
	for key, b := range l.allBuckets() {
		out[strings.ToValidUTF8(names[key.Volume]+"/"+key.Path, "?")] = b.waitCounts()
	}
	return out
}

// FileLimit is the limit of an image that is open as a file. A nil FileLimit limits nothing.
type FileLimit struct {
	limiter *Limiter
	key     imageKey
	bucket  atomic.Pointer[bucket] // nil while the image has no limit
}

// OpenFile follows the limit of an image until Close. A nil Limiter returns nil.
func (l *Limiter) OpenFile(volumeID, path string) *FileLimit {
	if l == nil {
		return nil
	}
	f := &FileLimit{limiter: l, key: imageKey{volumeID, path}}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.files[f] = struct{}{}
	f.bucket.Store(l.bucketOf(f.key))
	return f
}

// Close stops following the limit.
func (f *FileLimit) Close() {
	if f == nil {
		return
	}
	f.limiter.mu.Lock()
	defer f.limiter.mu.Unlock()
	delete(f.limiter.files, f)
}

// Limited reports whether the image has a limit now.
func (f *FileLimit) Limited() bool { return f != nil && f.bucket.Load() != nil }

// maxFileSleep bounds the time until a request that waits notices another rate.
const maxFileSleep = 50 * time.Millisecond

// maxFileSleepers bounds the requests that wait at once. Each keeps one of the mount's 96 slots, and perhaps one
// of the kernel's 64 for asynchronous requests, which all files share.
const maxFileSleepers = 32

// Wait charges a request of n bytes and waits for its turn, for scsi.MaxThrottleWait at most, or until ctx ends.
// While maxFileSleepers wait, it only charges.
func (f *FileLimit) Wait(ctx context.Context, n int64) {
	if f == nil {
		return
	}
	b := f.bucket.Load()
	if b == nil {
		return
	}
	turn := b.Charge(n)
	if b.Delay(turn) <= 0 {
		return
	}
	if f.limiter.sleepers.Add(1) <= maxFileSleepers {
		b.await(ctx, turn)
	}
	f.limiter.sleepers.Add(-1)
}

func (b *bucket) await(ctx context.Context, turn scsi.Turn) {
	began := time.Now()
	var waited time.Duration
	for delay := b.Delay(turn); delay > 0 && waited < scsi.MaxThrottleWait; delay = b.Delay(turn) {
		if clock.Sleep(ctx, min(delay, maxFileSleep)) != nil {
			return
		}
		waited = time.Since(began)
	}
	if waited > 0 {
		b.Waited(turn, waited)
	}
}
