package coordinator

import (
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
	"weak"
)

// The coordinator's layout of an image has one extent for each run of one state, wherever its blocks lie. So it is
// small, unless holes and data alternate, or shared and unshared blocks. All layouts of the process share one limit.
// Beyond it, the largest layout forgets its densest parts (layout_forget.go).

// MaxLayoutMemory is the limit in bytes.
const MaxLayoutMemory = 24 << 20

// Pauses between two trims. A write describes a forgotten region again, and other nodes are granted the region after
// settleTime. If each trim forgot the region sooner, all their overwrites there would stay redirected.
const (
	trimPause       = 4 * settleTime
	urgentTrimPause = 100 * time.Millisecond // applies instead beyond urgentExcess
	urgentExcess    = 1 << 20                // bytes above the limit
)

// layoutBudget accounts for the layouts of all coordinators of the process.
type layoutBudget struct {
	limit    atomic.Int64
	layouts  atomic.Int64 // bytes that count towards the limit
	all      atomic.Int64 // also those of grants and other sets of ranges
	trimming atomic.Bool

	mu       sync.Mutex // guards accounts; taken after image.mu
	accounts map[*layoutAccount]struct{}
}

// layoutAccount is one image's part of the layoutBudget. It ends when the image is freed, however that was closed.
type layoutAccount struct {
	image       weak.Pointer[image]
	layout, all atomic.Int64
}

var nodeBudget = newLayoutBudget()

func newLayoutBudget() *layoutBudget {
	b := &layoutBudget{accounts: map[*layoutAccount]struct{}{}}
	b.limit.Store(MaxLayoutMemory)
	if n, err := strconv.ParseInt(os.Getenv("LUNAR_LAYOUT_MEMORY"), 10, 64); invariants && err == nil {
		b.limit.Store(n) // lets tests reach the limit with small images
	}
	return b
}

// LayoutMemory returns the bytes that the coordinators of this process use for the layouts of open images.
func LayoutMemory() int64 { return nodeBudget.all.Load() }

// accountLayout follows a change of the layout or of the grants. The caller holds mu.
func (im *image) accountLayout() {
	b := nodeBudget
	if im.account == nil {
		im.account = b.open(im)
	}
	own := im.layout.Memory()
	all := own + im.table.Memory() + im.fork.spare.Memory() + im.load.left.Memory() + im.forgetting.uncertain.Memory() +
		im.saver.Load().Memory()
	b.all.Add(all - im.account.all.Swap(all))
	if b.layouts.Add(own-im.account.layout.Swap(own)) > b.limit.Load() && b.trimming.CompareAndSwap(false, true) {
		go b.trim()
	}
}

func (b *layoutBudget) open(im *image) *layoutAccount {
	a := &layoutAccount{image: weak.Make(im)}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.accounts[a] = struct{}{}
	runtime.AddCleanup(im, b.close, a)
	return a
}

func (b *layoutBudget) close(a *layoutAccount) {
	b.all.Add(-a.all.Load())
	b.layouts.Add(-a.layout.Load())
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.accounts, a)
}

// trim forgets windows until an eighth of the limit is free, and again as long as layouts grow beyond the limit.
func (b *layoutBudget) trim() {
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

func (b *layoutBudget) pause() {
	for range trimPause / urgentTrimPause {
		time.Sleep(urgentTrimPause)
		if b.layouts.Load() > b.limit.Load()+urgentExcess {
			return
		}
	}
}

func (b *layoutBudget) forgetSome() (progress bool) {
	exhausted := map[*layoutAccount]bool{}
	for b.layouts.Load() > b.limit.Load()/8*7 {
		a := b.largest(exhausted)
		if a == nil {
			break
		}
		if im := a.image.Value(); im != nil && im.forgetWindow() {
			progress = true
		} else {
			exhausted[a] = true
		}
	}
	return progress
}

// largest returns the account with the largest layout, or nil.
func (b *layoutBudget) largest(except map[*layoutAccount]bool) (largest *layoutAccount) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for a := range b.accounts {
		if !except[a] && (largest == nil || a.layout.Load() > largest.layout.Load()) {
			largest = a
		}
	}
	return largest
}
