package layoutmem

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"
)

// Pauses between two trims. A write describes a forgotten region again, and other nodes are granted the region after
// settleTime. If each trim forgot the region sooner, all their overwrites there would stay redirected.
const (
	urgentTrimPause = 100 * time.Millisecond // replaces Budget.trimPause beyond urgentExcess
	urgentExcess    = 1 << 20                // bytes above the limit
)

// Budget accounts for the layouts, or for the indexes of snapshots, of all coordinators of the process.
type Budget struct {
	trimPause time.Duration

	limit    atomic.Int64
	layouts  atomic.Int64 // bytes that count towards the limit
	all      atomic.Int64 // also those of grants and other sets of ranges
	trimming atomic.Bool

	mu       sync.Mutex // guards accounts; taken after image.mu
	accounts map[*Account]struct{}
}

// Account is one image's part of the Budget. It ends when the image is freed, however that was closed.
type Account struct {
	forget      func() bool
	layout, all atomic.Int64
}

// New returns a Budget of limit bytes. settleTime is how long a region is not granted after a write.
func New(limit int64, settleTime time.Duration) *Budget {
	b := &Budget{accounts: map[*Account]struct{}{}, trimPause: 4 * settleTime}
	b.limit.Store(limit)
	return b
}

// SetLimit replaces the limit. It takes effect with the next change of a layout.
func (b *Budget) SetLimit(bytes int64) { b.limit.Store(bytes) }

// Layouts returns the bytes that count towards the limit.
func (b *Budget) Layouts() int64 { return b.layouts.Load() }

// HasRoom reports whether the layouts are well below the limit, and below what a trim leaves.
func (b *Budget) HasRoom() bool { return b.layouts.Load() < b.limit.Load()/4*3 }

// Total returns the bytes of all accounts.
func (b *Budget) Total() int64 { return b.all.Load() }

// Open returns an account that does not keep image alive. forget frees some of the image's layout, and reports whether
// it could. It is called with no lock held, and must not refer to the image except by its argument.
func (b *Budget) Open[I any](image *I, forget func(*I) bool) *Account {
	ref := weak.Make(image)
	a := &Account{forget: func() bool {
		image := ref.Value()
		return image != nil && forget(image)
	}}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.accounts[a] = struct{}{}
	runtime.AddCleanup(image, b.close, a)
	return a
}

// Record notes the bytes of an image's layout, and of all its sets of ranges with that. Calls for one account must not
// overlap.
func (b *Budget) Record(a *Account, layout, all int64) {
	b.all.Add(all - a.all.Swap(all))
	if b.layouts.Add(layout-a.layout.Swap(layout)) > b.limit.Load() && b.trimming.CompareAndSwap(false, true) {
		go b.trim()
	}
}

// Total returns the image's part of Budget.Total.
func (a *Account) Total() int64 { return a.all.Load() }

func (b *Budget) close(a *Account) {
	b.all.Add(-a.all.Load())
	b.layouts.Add(-a.layout.Load())
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.accounts, a)
}

// trim forgets windows until an eighth of the limit is free, and again as long as layouts grow beyond the limit.
func (b *Budget) trim() {
	for {
		progress := b.forgetSome()
		left := b.layouts.Load()
		b.pause()
		b.trimming.Store(false)
		progress = progress || b.layouts.Load() != left // a change during the pause has started no trim
		if !progress || b.layouts.Load() <= b.limit.Load() || !b.trimming.CompareAndSwap(false, true) {
			return
		}
	}
}

func (b *Budget) pause() {
	for range b.trimPause / urgentTrimPause {
		time.Sleep(urgentTrimPause)
		if b.layouts.Load() > b.limit.Load()+urgentExcess {
			return
		}
	}
}

func (b *Budget) forgetSome() (progress bool) {
	exhausted := map[*Account]bool{}
	for b.layouts.Load() > b.limit.Load()/8*7 {
		a := b.largest(exhausted)
		if a == nil {
			break
		}
		if a.forget() {
			progress = true
		} else {
			exhausted[a] = true
		}
	}
	return progress
}

// largest returns the account with the largest layout, or nil.
func (b *Budget) largest(except map[*Account]bool) (largest *Account) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for a := range b.accounts {
		if !except[a] && (largest == nil || a.layout.Load() > largest.layout.Load()) {
			largest = a
		}
	}
	return largest
}
