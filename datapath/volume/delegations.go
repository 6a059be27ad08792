package volume

import (
	"context"
	"sync/atomic"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
)

// An entry that is named by its address belongs to the image that has filled it, and is removed when that image loses
// its delegation. A hit through another image thus rests on two delegations of the same address, which both last. An
// address alone would prove nothing, because its block can be freed and used again.

const (
	// delegationWindow is the number of bytes that one request asks for.
	delegationWindow = 128 << 20
	// delegationPause is the time after which a window may be requested again. It doubles, up to maxDelegationPause,
	// while changes keep recalling the image's delegations, because each recall delays a write.
	delegationPause    = 10 * time.Second
	maxDelegationPause = 10 * time.Minute
	// delegationLimit bounds the wait for an answer.
	delegationLimit = 5 * time.Second
	// maxDelegationRequests bounds a volume's requests in flight. Each image has at most one.
	maxDelegationRequests = 16
	// maxDelegationMemory bounds the delegated extents of all images in this process.
	maxDelegationMemory = 32 << 20
)

var delegationMemory atomic.Int64

// imageDelegations has the read delegations of an image. Changes need Image.mu.
type imageDelegations struct {
	held    protocol.HeldDelegations
	extents atomic.Pointer[layout.Layout]   // of held, for the lanes
	scope   atomic.Pointer[readcache.Scope] // nil until the first delegation

	requesting atomic.Bool
	requested  [4]atomic.Uint64 // a bit for each window that was requested lately; distant windows share one
	expiry     *time.Timer      // clears requested; nil unless it is running
	pause      time.Duration    // of the latest expiry
	recalled   bool             // a change has recalled a delegation since that was started
}

// covering returns the delegated extents if they have all of r, or else nil.
func (d *imageDelegations) covering(r layout.Range) *layout.Layout {
	if l := d.extents.Load(); l != nil && isAll(l, r, func(s layout.State) bool { return s == layout.Shared }) {
		return l
	}
	return nil
}

// publish shows held to the lanes, and returns what they saw before.
func (d *imageDelegations) publish() (before *layout.Layout) {
	before = d.extents.Swap(d.held.Extents())
	delegationMemory.Add(d.held.Extents().Memory() - before.Memory())
	return before
}

// loseDelegationsLocked ends the delegations in the regions of r, and removes the entries that they have filled. The
// caller holds mu.
func (im *Image) loseDelegationsLocked(r layout.Range) {
	d := &im.delegations
	d.held.Lose(r)
	before, scope := d.publish(), d.scope.Load()
	if r == protocol.Everywhere {
		d.setRequested(0)
	}
	if before == d.held.Extents() {
		return
	}
	d.recalled = r != protocol.Everywhere
	if d.held.Extents() == nil {
		d.scope.Store(nil)
		scope.Close()
		return
	}
	r = protocol.Regions(r)
	scope.BeginChange(r)
	defer scope.EndChange(r)
	for e := range before.In(r) {
		if e.State == layout.Shared && r.Len < readcache.MaxRemoval {
			scope.Remove(readcache.Key{Space: im.v.addressSpace, Off: e.DevOff}, e.Len)
		}
	}
}

// loseAllDelegations is loseDelegationsLocked for the whole image.
func (im *Image) loseAllDelegations() {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.loseDelegationsLocked(protocol.Everywhere)
}

// requestedBit returns the bit of the window around off.
func (d *imageDelegations) requestedBit(off int64) (word *atomic.Uint64, bit uint64) {
	window := off / delegationWindow
	return &d.requested[window/64%int64(len(d.requested))], 1 << (window % 64)
}

func (d *imageDelegations) setRequested(bits uint64) {
	for i := range d.requested {
		d.requested[i].Store(bits)
	}
}

// requestDelegationsIfDue requests the window around off in the background, if the block there may be shared. It is
// called on a lane.
func (im *Image) requestDelegationsIfDue(view *imageView, off int64) {
	d := &im.delegations
	if word, bit := d.requestedBit(off); word.Load()&bit != 0 || d.requesting.Load() {
		return
	}
	if e, _ := view.Layout.At(off); e.State != layout.Shared && e.State != layout.Withheld {
		return
	}
	if im.v.delegationRequests.Load() < maxDelegationRequests && d.requesting.CompareAndSwap(false, true) {
		im.v.delegationRequests.Add(1)
		go im.requestDelegations(off)
	}
}

// requestDelegations asks the coordinator for the window around off. After a failure, which includes a coordinator that
// does not know the call, reads go on using the disk.
//
//nolint:contextcheck,nolintlint // it outlives its I/O; contextcheck applies this line to all callers
func (im *Image) requestDelegations(off int64) {
	defer im.delegations.requesting.Store(false)
	defer im.v.delegationRequests.Add(-1)
	t, a, request := im.beginDelegationRequest(off)
	if a == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), delegationLimit)
	defer cancel()
	ctx, done := t.begin(ctx)
	defer done()
	answer, err := a.coordinator.Delegate(ctx, a.call, a.holder, im.delegations.rangeToRequest(off))
	if err != nil {
		answer = protocol.Delegation{Futile: true}
	}
	im.acceptDelegations(a, request, answer)
}

// rangeToRequest returns the window around off. If the window has delegations already, it returns only the part from
// off on, because an answer may cover only the start of a fragmented range.
func (d *imageDelegations) rangeToRequest(off int64) layout.Range {
	window := layout.Range{Off: off / delegationWindow * delegationWindow, Len: delegationWindow}
	if l := d.extents.Load(); l == nil || l.Is(window, func(s layout.State) bool { return s != layout.Shared }) {
		return window
	}
	return protocol.Regions(layout.Range{Off: off, Len: window.End() - off})
}

// beginDelegationRequest returns the attachment through which a request is sent, or nil if there is none. Whatever ends
// that attachment afterwards also ends the request.
func (im *Image) beginDelegationRequest(off int64) (t *term, a *imageAttachment, request uint64) {
	im.mu.Lock()
	defer im.mu.Unlock()
	d := &im.delegations
	word, bit := d.requestedBit(off)
	word.Or(bit)
	im.expireRequestsLocked()
	if t, a, _ = im.route(); a == nil || im.view.Load() == nil {
		return nil, nil, 0
	}
	if delegationMemory.Load() >= maxDelegationMemory { // the images that are being read share the memory in turn
		im.loseDelegationsLocked(protocol.Everywhere)
		d.setRequested(^uint64(0))
		return nil, nil, 0
	}
	return t, a, d.held.Request()
}

// expireRequestsLocked makes sure that all windows can be requested again after a pause. The caller holds mu.
func (im *Image) expireRequestsLocked() {
	d := &im.delegations
	if d.expiry != nil {
		return
	}
	if !d.recalled {
		d.pause = 0
	}
	d.pause = min(max(2*d.pause, delegationPause), maxDelegationPause)
	d.recalled = false
	d.expiry = time.AfterFunc(d.pause, func() {
		im.mu.Lock()
		defer im.mu.Unlock()
		d.expiry = nil
		d.setRequested(0)
	})
}

func (im *Image) acceptDelegations(a *imageAttachment, request uint64, answer protocol.Delegation) {
	im.mu.Lock()
	defer im.mu.Unlock()
	d := &im.delegations
	if answer.Futile && im.attached.Load() == a {
		d.setRequested(^uint64(0))
		im.expireRequestsLocked()
		if d.expiry.Stop() { // a passing failure must not block the image for a long pause
			d.expiry.Reset(delegationPause)
		}
	}
	if err := d.held.Accept(request, answer); err != nil {
		im.v.opts.Log.Warn("read delegation refused", "image", im.path, "err", err)
	}
	if d.held.Extents() != nil && d.scope.Load() == nil {
		d.scope.Store(im.v.opts.ReadCache.NewScope())
	}
	d.publish()
}
