package volume

import (
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
)

// localFile is an image's file on this node's own mount, provided by the local coordinator.
type localFile struct {
	*uring.File
	control  protocol.LocalFile
	locator  locator            // control, if it is one
	caching  cachingFile        // control, if it is one
	scope    *readcache.Scope   // of caching; may be nil
	carriers []protocol.Carrier // by lane; each lane makes its own on first use
}

// isLocal reports whether c is in this process and provides the images' files.
func isLocal(c protocol.Coordinator) bool {
	local, ok := c.(interface{ Local() bool })
	return ok && local.Local()
}

// ByFile is called by a local coordinator before the first grant. Granted ranges are accessed
// through f, at file offsets.
func (a *imageAttachment) ByFile(f *uring.File, way protocol.LocalFile) {
	a.file = &localFile{File: f, control: way, carriers: make([]protocol.Carrier, len(a.im.lanes))}
	a.file.locator, _ = way.(locator)
	if a.file.caching, _ = way.(cachingFile); a.file.caching != nil {
		a.file.scope = a.file.caching.CacheScope()
	}
}

// Describe is called by a local coordinator with ranges that were allocated without a recall.
func (a *imageAttachment) Describe(lists ...[]layout.Extent) {
	update := func(v *protocol.View) (*protocol.View, error) { return v.Described(lists) }
	im := a.im
	im.mu.Lock()
	defer im.mu.Unlock()
	switch a.phase {
	case attachPending:
		a.early = append(a.early, update)
	case attachActive:
		_ = im.updateLocked(update) // else these stay first writes
		im.fitLocked(rangesOf(lists)...)
	}
}

func rangesOf(lists [][]layout.Extent) (ranges []layout.Range) {
	for _, extents := range lists {
		for _, e := range extents {
			ranges = append(ranges, e.Range())
		}
	}
	return ranges
}

// issueLocal executes a request through the image's file. The coordinator handles all but plain
// reads and overwrites, on the same lane.
func (req *ioRequest) issueLocal(view *imageView) {
	r := layout.Range{Off: req.off, Len: int64(len(req.buf))}
	if r.Len == 0 {
		return
	}
	switch {
	case req.isPlain(view, r):
		if req.write {
			req.submit(view.file.File, view.file, req.buf, r.Off, r)
		} else {
			req.readLocal(view.file, r)
		}
	case req.im.v.outage.is(ArrayOutage): // it must wait where it can be cancelled, not in the kernel
		req.redirect(r.Off, r.End())
	default:
		req.startTransfer(view)
	}
}

// isPlain reports whether a request needs no coordinator: it is a read, or an aligned overwrite of
// unshared blocks.
func (req *ioRequest) isPlain(view *imageView, r layout.Range) bool {
	unit := int64(req.im.v.opts.Device.LogicalBlock)
	if req.write {
		unit = view.file.control.Unit()
	}
	if view.Redirected || (r.Off|r.Len)&(unit-1) != 0 || r.End() > view.Size {
		return false
	}
	if req.write {
		return isAll(view.Layout, r, layout.State.Writable)
	}
	return isAll(view.Layout, r, func(s layout.State) bool { return s != layout.Withheld })
}

// localTransfer is a request that the coordinator does on the request's lane.
type localTransfer struct {
	protocol.Transfer
	req     *ioRequest
	class   ioClass
	pending protocol.PendingIO
	one     [1]*protocol.Transfer
	next    *localTransfer
}

func (d *laneFreeList) transfer() *localTransfer {
	t := d.transfers
	if t == nil {
		t = &localTransfer{}
		t.Caller = t
		return t
	}
	d.transfers, t.next = t.next, nil
	return t
}

// startTransfer hands the request to the coordinator's Carrier or, if that declines, to a worker.
func (req *ioRequest) startTransfer(view *imageView) {
	lane, file := req.lane, view.file
	if file.carriers[lane] == nil {
		file.carriers[lane] = file.control.Carrier(lane, transfersDone)
	}
	t := req.im.v.freeLists[lane].transfer()
	t.req, t.Buf, t.Off, t.Write, t.FUA, t.Done = req, req.buf, req.off, req.write, req.fua, false
	t.Limit = req.limit.ofTransfer()
	t.one[0], t.class = &t.Transfer, classOf(req.write, view.Redirected)
	req.left++
	req.im.lanes[lane].redirected.Begin(&t.pending, protocol.Everywhere)
	if len(file.carriers[lane].Start(t.one[:])) > 0 {
		t.end()
	}
}

// transfersDone handles completed transfers. Called on their lane.
func transfersDone(all []*protocol.Transfer) {
	for _, t := range all {
		if own, ok := t.Caller.(*localTransfer); ok {
			own.end()
		}
	}
}

// end completes the request, or redirects it if the transfer was not done.
func (t *localTransfer) end() {
	req, done, n := t.req, t.Done, int64(len(t.Buf))
	im, d := req.im, &req.im.v.freeLists[req.lane]
	im.lanes[req.lane].redirected.End(&t.pending)
	t.req, t.Buf = nil, nil
	t.next, d.transfers = d.transfers, t
	if done {
		im.v.counters[req.lane].add(t.class, n)
	} else {
		req.redirect(req.off, req.off+n)
	}
	req.release(nil)
}
