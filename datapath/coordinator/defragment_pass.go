package coordinator

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A background pass keeps its image open, but is no holder. Whatever an open image would refuse first ends the pass
// (yieldDefragmentation). The pass changes no content, so it saves nothing for a chain, and it keeps the image's
// modification time, which is the chain's seal.

const (
	passWindow = 128 << 20 // allocated at a time

	// The bytes that count against the rate.
	costOfListedExtent = 512
	costOfMovedExtent  = 64 << 10 // at least

	// maxFlagExtentsAfterPass takes the place of maxFlagExtents, since a pass is rare and has set the flag itself.
	maxFlagExtentsAfterPass = 256 << 10
)

// defragmentPass is the background defragmentation of one image.
type defragmentPass struct {
	protocol.Stat
	a      *autoDefragmenter
	record passRecord
	file   *os.File       // open during run
	job    *defragmentJob // set while the image is open
}

// openFile returns errPaused unless the image is available.
func (p *defragmentPass) openFile() (*os.File, error) {
	f, st, err := p.a.c.fs.OpenImage(p.Path)
	if err != nil && p.isAvailable() {
		return nil, err
	}
	if st.ID != p.ID || !p.isAvailable() {
		_ = f.Close()
		return nil, errPaused
	}
	p.Size = st.Size
	return f, nil
}

// isAvailable reports whether the image is still at its path, and is being neither moved nor cloned.
func (p *defragmentPass) isAvailable() bool {
	c := p.a.c
	return c.tree.IDAt(p.Path) == p.ID && !c.inTransit(p.ID) && !c.departures.isWatched(p.ID) &&
		len(c.clones.of(p.ID).all) == 0
}

// examine reads the image's inode.
func (p *defragmentPass) examine(ctx context.Context) (isDue, isCold bool) {
	f, err := p.openFile()
	if err != nil {
		return false, false
	}
	defer func() { _ = f.Close() }()
	p.record = readPassRecord(f)
	p.a.c.countExtents(f, &p.Stat)
	if p.a.c.fs.Type() == filesystem.XFS && !p.isDue(ctx) {
		return false, false
	}
	return true, p.isCold(f)
}

// isCold reports whether the pass would start a long read of the extent map. Nothing could slow that read down, and a
// deletion, a rename or a handover would have to wait for it.
func (p *defragmentPass) isCold(f *os.File) bool {
	x, _ := p.a.c.fs.OpenExtentMap(f)
	if x == nil {
		return false
	}
	defer x.Close()
	return isLongRead(x) && !p.a.c.hasExtentMap(f)
}

// isDue reports whether a pass is unfinished, or may achieve more than the last pass.
func (p *defragmentPass) isDue(ctx context.Context) bool {
	last := p.record
	if last.next > 0 {
		return true
	}
	if p.Extents < p.a.MinExtents || p.Used/int64(p.Extents) >= largeExtent {
		return false
	}
	change := max(p.Extents-last.extents, last.extents-p.Extents)
	return change > last.extents/4 || last.limited && !p.a.isCompared(ctx, p.Stat)
}

// run does the pass, or the rest of it.
func (p *defragmentPass) run(ctx context.Context) (err error) {
	c := p.a.c
	if err := c.term.enter(); err != nil {
		return errPaused
	}
	defer c.exit(&err)
	if p.file, err = p.openFile(); err != nil {
		return filesystem.AsReadError(err)
	}
	defer func() { _ = p.file.Close() }()
	if p.isCold(p.file) {
		return nil
	}
	if err := c.loadExtentMap(ctx, p.file); err != nil {
		return err
	}
	if p.record.next == 0 {
		if worthwhile, err := p.begin(ctx); !worthwhile || err != nil {
			return err
		}
	}
	if err := p.withImage(ctx, p.rewrite); err != nil {
		return err
	}
	return p.finish(ctx)
}

// begin reports whether a pass would save a tenth of the extents. Otherwise it records the pass as ended.
func (p *defragmentPass) begin(ctx context.Context) (worthwhile bool, err error) {
	joins, shares, err := p.survey(ctx)
	if err != nil || !p.isDue(ctx) {
		return false, err
	}
	p.record = passRecord{extents: p.Extents, limited: p.a.isCompared(ctx, p.Stat)}
	keepsFlag := !shares && p.Extents-joins > maxFlagExtentsAfterPass && p.a.c.fs.LacksReflinkFlag(p.file)
	if joins*10 >= p.Extents && !keepsFlag {
		return true, nil
	}
	return false, p.record.write(p.file)
}

// survey sets Extents, and returns how many of them a pass would save, and whether a block is shared.
func (p *defragmentPass) survey(ctx context.Context) (joins int, shares bool, err error) {
	p.Extents = 0
	err = p.eachWindow(ctx, 0, func(_ layout.Range, extents []layout.Extent, plan []joinRun) error {
		p.Extents += len(extents)
		shares = shares || slices.ContainsFunc(extents, isShared)
		for _, r := range plan {
			joins += r.joins
		}
		return nil
	})
	p.a.c.countExtents(p.file, &p.Stat)
	return joins, shares, err
}

// eachWindow calls fn for each window from off on that has blocks, within the rate.
func (p *defragmentPass) eachWindow(
	ctx context.Context, off int64, fn func(window layout.Range, extents []layout.Extent, plan []joinRun) error,
) error {
	c := p.a.c
	for end := p.Size &^ (c.fs.BlockSize() - 1); off < end; { // a partial last block stays
		first, _, err := c.readExtents(ctx, p.file, layout.Range{Off: off, Len: end - off}, 1)
		if err != nil || len(first) == 0 {
			return err
		}
		off = max(off, first[0].FileOff/defragPiece*defragPiece)
		window := layout.Range{Off: off, Len: min(passWindow, end-off)}
		p.report()
		extents, plan, err := p.plan(ctx, window, p.a.isCompared(ctx, p.Stat))
		if err == nil {
			err = p.pay(ctx, int64(len(extents))*costOfListedExtent, passWindow)
		}
		if err == nil {
			err = fn(window, extents, plan)
		}
		if err != nil {
			return err
		}
		off = window.End()
	}
	return nil
}

func (p *defragmentPass) plan(ctx context.Context, r layout.Range, limited bool) ([]layout.Extent, []joinRun, error) {
	extents, _, err := p.a.c.readExtents(ctx, p.file, r, math.MaxInt)
	if err != nil {
		return nil, nil, err
	}
	plan, err := planJoins(r, extents, limited)
	return extents, plan, err
}

func (p *defragmentPass) report() {
	p.a.status.Store(&DefragmentStatus{Path: p.Path, Done: min(p.record.next, p.Size), Size: p.Size})
}

func (p *defragmentPass) pay(ctx context.Context, n, need int64) error {
	err := p.a.pay(ctx, n, need)
	if err == nil && !p.isAvailable() {
		return errPaused
	}
	return err
}

// finish records the end of the pass.
func (p *defragmentPass) finish(ctx context.Context) error {
	if p.a.c.countExtents(p.file, &p.Stat); p.a.c.fs.Type() != filesystem.XFS {
		if _, _, err := p.survey(ctx); err != nil {
			return err
		}
	}
	m := DefragmentProgress{Before: p.record.extents, Now: p.Extents, Looked: p.Size, Moved: p.record.moved}
	p.record.next = 0
	p.record.extents = p.Extents
	err := p.record.write(p.file)
	if err == nil && m.Moved > 0 && p.a.Finished != nil {
		p.a.Finished(p.Path, m)
	}
	return err
}

// openPass is a pass that keeps its image open.
type openPass struct {
	im     *image
	stop   context.CancelFunc
	closed chan struct{}
}

// withImage keeps the image open during work, whose context ends when the pass has to yield.
func (p *defragmentPass) withImage(ctx context.Context, work func(context.Context, *image) error) error {
	c := p.a.c
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	c.namesMu.Lock()
	defer c.namesMu.Unlock()
	if im := c.images.find(p.ID); !p.isAvailable() || c.reverting[p.ID] != nil || im != nil && im.shrunk != nil {
		return errPaused
	}
	im, err := c.openImage(p.Path)
	if errors.Is(err, filesystem.ErrInodeLocked) {
		return errPaused
	}
	if err != nil {
		return err
	}
	p.Size = im.size()
	p.a.open = &openPass{im: im, stop: stop, closed: make(chan struct{})}
	defer close(p.a.open.closed)
	im.defragmenting.Store(true)
	err = c.withoutNames(func() error {
		err := work(ctx, im)
		if im.holderCount() == 0 {
			im.awaitChanges(ctx)
		}
		return err
	})
	im.defragmenting.Store(false)
	p.a.open = nil
	return errors.Join(err, c.closeIfUnused(ctx, im))
}

// yieldDefragmentation returns nil unless only a background pass keeps an image at or below these paths open. Else it
// ends the pass, and waits for its current piece as repeatAfter does. The caller holds namesMu.
func (c *Coordinator) yieldDefragmentation(ctx context.Context, paths ...string) error {
	pass := c.defragmenter.open
	if pass == nil || pass.im.holderCount() > 0 {
		return nil
	}
	affects := func(p string) bool { return c.tree.IDAt(p) == pass.im.id || strings.HasPrefix(pass.im.name(), p+"/") }
	if !slices.ContainsFunc(paths, affects) {
		return nil
	}
	pass.stop()
	return c.repeatAfter(func() error {
		select {
		case <-pass.closed: // at the latest with the term
			return nil
		case <-ctx.Done():
			return fmt.Errorf("wait for a piece that is being defragmented: %w: %w", unix.ETIMEDOUT, ctx.Err())
		}
	})
}

// rewrite joins the extents from the recorded offset on.
func (p *defragmentPass) rewrite(ctx context.Context, im *image) (err error) {
	im.mu.Lock()
	wide := im.fork.wide
	im.mu.Unlock()
	if wide { // sharing the donor's blocks would make each write a first write
		return nil
	}
	if err := im.awaitWarm(ctx); err != nil {
		return err
	}
	d := &defragmentJob{im: im, move: movers[im.c.fs.Type()], buf: filesystem.AlignedBuffer(defragBuffer)}
	p.job = d
	if d.donor, err = im.c.fs.Open(".", unix.O_TMPFILE|unix.O_RDWR|unix.O_DIRECT, 0o600); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.donor.Close()) }()
	if d.timeless, err = im.c.fs.Reopen(im.file, unix.O_RDWR|unix.O_DIRECT); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.timeless.Close()) }()
	err = p.eachWindow(ctx, p.record.next, func(window layout.Range, _ []layout.Extent, plan []joinRun) error {
		if len(plan) == 0 {
			return nil
		}
		return errors.Join(p.rewriteWindow(ctx, window, plan), d.freeDonor(window))
	})
	if err == nil && p.record.moved > 0 {
		return im.dropFlagAfterPass(ctx)
	}
	if d.Moved > 0 && ctx.Err() == nil { // the pause may be long
		im.c.unshare.recheckImage(im)
	}
	return err
}

// rewriteWindow does nothing unless the free space has at most half as many extents as the runs that move.
func (p *defragmentPass) rewriteWindow(ctx context.Context, window layout.Range, plan []joinRun) error {
	im := p.job.im
	var moving []layout.Extent
	var pieces []layout.Range
	for _, r := range plan {
		if r.moves {
			moving = append(moving, r.parts...)
		}
		pieces = append(pieces, r.Align(defragPiece).Intersect(window))
	}
	if n, err := p.job.allocate(window, moving); err != nil || n > len(moving)/2 {
		return err
	}
	if len(moving) > 0 {
		done, err := im.prepareSharing(ctx)
		defer done()
		if err != nil {
			return err
		}
	}
	for _, piece := range slices.Compact(pieces) {
		limited := p.a.isCompared(ctx, p.Stat)
		var cost int64
		err := im.change(ctx, piece, func() (_ mappingEffect, err error) {
			if im.isCloned() { // its blocks only look unshared
				return effectNone, errPaused
			}
			cost, err = p.rewritePiece(ctx, piece, limited, len(moving) > 0)
			return effectRemapped, err
		})
		if err != nil {
			return err
		}
		p.record.next = piece.Align(defragPiece).End()
		p.record.limited = p.record.limited || limited
		p.report()
		if err := errors.Join(p.record.write(p.file), p.pay(ctx, cost, 0)); err != nil {
			return err
		}
	}
	return nil
}

// rewritePiece plans again, since the caller has piece exclusively only now. It returns the bytes that count against the
// rate. mayMove says that the caller has prepared the image for sharing.
func (p *defragmentPass) rewritePiece(ctx context.Context, piece layout.Range, limited, mayMove bool) (int64, error) {
	d := p.job
	_, plan, err := p.plan(context.WithoutCancel(ctx), piece, limited)
	if err != nil {
		return 0, err
	}
	var cost int64
	for _, r := range plan {
		if r.moves && !mayMove {
			continue
		}
		if !r.moves || d.im.c.fs.Type() == filesystem.Ext4 { // ext4's move leaves unwritten blocks as they are
			if err := d.fillUnwritten(r.parts); err != nil {
				return cost, err
			}
		}
		if r.moves {
			if err := d.move(d, r.Range); err != nil {
				return cost, err
			}
		}
		d.Moved += r.Len
		p.record.moved += r.Len
		cost += max(r.Len, int64(len(r.parts))*costOfMovedExtent)
	}
	return cost, nil
}

// fillUnwritten writes the unwritten parts in place. Like a mover, it writes what it has read there, and does not trust
// the extent map.
func (d *defragmentJob) fillUnwritten(parts []layout.Extent) error {
	for _, e := range parts {
		if isUnwritten(e) {
			if err := d.im.c.fs.KeepModTime(d.timeless, func() error { return d.copyTo(d.timeless, e.Range()) }); err != nil {
				return err
			}
		}
	}
	return nil
}

// dropFlagAfterPass takes back the reflink flag that the donor has given the image, unless the image shares blocks.
func (im *image) dropFlagAfterPass(ctx context.Context) error {
	if im.c.fs.Type() != filesystem.XFS {
		return nil
	}
	if err := im.loadRange(ctx, layout.Range{Len: im.size()}); err != nil {
		return err
	}
	return im.freezeMapping(ctx, protocol.Everywhere, func() error {
		if im.isCloned() {
			return nil
		}
		if cleared, err := im.clearReflinkFlag(maxFlagExtentsAfterPass); !cleared || err != nil {
			return err
		}
		lacksFlag := im.c.fs.LacksReflinkFlag(im.file)
		im.mu.Lock()
		defer im.mu.Unlock()
		if lacksFlag && im.fork.sharers == 0 {
			im.shares.Store(false)
			im.load.assumed = false
		}
		return nil
	})
}
