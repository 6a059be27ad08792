package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A background pass keeps its image open, but is no holder. Whatever an open image would refuse first ends the pass
// (yieldDefragmentation). The pass changes no content, so it saves only holes for a chain, and it keeps the
// image's modification time, which is the chain's seal.

const (
	maxPassWindow = 128 << 20 // allocated at a time

	// The bytes that count against the rate.
	costOfListedExtent = 512
	costOfMovedExtent  = 64 << 10 // at least

	maxPassWait = 3 * time.Second       // for a range and its recall, during which hosts wait too
	maxPassHold = 50 * time.Millisecond // after which a change begins no further run
)

// defragmentPass is the background defragmentation of one image.
type defragmentPass struct {
	protocol.Stat
	a      *autoDefragmenter
	record passRecord
	file   *os.File       // open during run
	job    *defragmentJob // set while the image is open
	survey passSurvey
	begun  bool // the survey has found the pass worthwhile
}

// passSurvey counts what a pass would achieve.
type passSurvey struct {
	next           int64 // the offset at which to continue
	extents, joins int
	shares, moves  bool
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
	return c.vol.Tree.IDAt(p.Path) == p.ID && !c.departures.InTransit(p.ID) && !c.departures.IsWatched(p.ID) &&
		!c.clones.IsCloned(p.ID)
}

// examine reads the image's inode. obstacle says why a fragmented image stays so, if the administrator can change that.
func (p *defragmentPass) examine(ctx context.Context) (isDue bool, obstacle string) {
	f, err := p.openFile()
	if err != nil {
		return false, ""
	}
	defer func() { _ = f.Close() }()
	p.record = readPassRecord(f)
	p.a.c.vol.CountExtents(f, &p.Stat)
	switch {
	case p.a.c.fs.Type() != filesystem.XFS:
	case !p.isDue(ctx):
		if p.record.limited && p.isFragmented() {
			obstacle = p.Path + " stays fragmented until its reflink snapshots, or those from before a revert, have gone"
		}
		return false, obstacle
	case p.isCold(f):
		return false, p.Path + " has so many extents that it is defragmented only while it is mapped"
	}
	return true, ""
}

func (p *defragmentPass) isFragmented() bool {
	return p.Extents >= p.a.MinExtents && p.Used/int64(p.Extents) < largeExtent
}

// isCold reports whether the pass would start a long read of the extent map. Nothing could slow that read down, and a
// deletion, a rename or a handover would have to wait for it.
func (p *defragmentPass) isCold(f *os.File) bool {
	x, _ := p.a.c.fs.OpenExtentMap(f)
	if x == nil {
		return false
	}
	defer x.Close()
	return extentmap.IsLongRead(x) && !p.a.c.maps.Has(f)
}

// isDue reports whether a pass is unfinished, or may achieve more than the last pass.
func (p *defragmentPass) isDue(ctx context.Context) bool {
	last := p.record
	change := max(p.Extents-last.extents, last.extents-p.Extents)
	retry := last.retry != 0 && time.Now().Unix() >= last.retry
	return last.next > 0 ||
		p.isFragmented() && (change > last.extents/4 || retry || last.limited && !p.a.isCompared(ctx, p.Stat))
}

func (p *defragmentPass) retryLater() {
	p.record.retry = time.Now().Add(retryDelays * p.a.Delay).Unix()
}

// run does the pass, or the rest of it.
func (p *defragmentPass) run(ctx context.Context) (err error) {
	c := p.a.c
	if err := c.term.Enter(); err != nil {
		return errPaused
	}
	defer c.term.Exit(&err)
	if p.file, err = p.openFile(); err != nil {
		return filesystem.AsReadError(err)
	}
	defer func() { _ = p.file.Close() }()
	if p.isCold(p.file) {
		return nil
	}
	if err := c.maps.Load(ctx, p.file); err != nil {
		return err
	}
	if p.record.next == 0 && !p.begun {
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
	s, err := p.completeSurvey(ctx)
	if err != nil || !p.isDue(ctx) {
		return false, err
	}
	p.record = passRecord{extents: p.Extents, limited: p.a.isCompared(ctx, p.Stat)}
	if s.shares {
		p.retryLater()
	}
	// A reflink flag that cannot be cleared slows writes for good. Only a long read of the extent map is worse.
	keepsFlag := s.moves && p.Extents-s.joins > maxFlagExtents && p.a.c.fs.LacksReflinkFlag(p.file)
	if s.joins*10 >= p.Extents && (!keepsFlag || p.Extents > extentmap.ShortExtents) {
		p.begun = true
		return true, nil
	}
	return false, p.record.write(p.a.c, p.ID, p.file)
}

// completeSurvey starts or continues a survey, and sets Extents.
func (p *defragmentPass) completeSurvey(ctx context.Context) (passSurvey, error) {
	s := &p.survey
	err := p.eachWindow(ctx, s.next, func(window layout.Range, extents []layout.Extent, plan []joinRun) error {
		s.next = window.End()
		s.extents += len(extents)
		s.shares = s.shares || slices.ContainsFunc(extents, extent.IsShared)
		for _, r := range plan {
			s.joins += r.joins
			s.moves = s.moves || r.moves
		}
		return nil
	})
	result := *s
	if err == nil {
		p.survey = passSurvey{}
		p.Extents = result.extents
		p.a.c.vol.CountExtents(p.file, &p.Stat)
	}
	return result, err
}

// eachWindow calls fn for each window from off on that has blocks, within the rate.
func (p *defragmentPass) eachWindow(
	ctx context.Context, off int64, fn func(window layout.Range, extents []layout.Extent, plan []joinRun) error,
) error {
	c := p.a.c
	for end := p.Size &^ (c.fs.BlockSize() - 1); off < end; { // a partial last block stays
		first, _, err := c.vol.ReadExtents(ctx, p.file, layout.Range{Off: off, Len: end - off}, 1)
		if err != nil || len(first) == 0 {
			return err
		}
		off = max(off, first[0].FileOff/defragPiece*defragPiece)
		window := layout.Range{Off: off, Len: min(p.a.window(), end-off)}
		p.report()
		extents, plan, err := p.plan(ctx, window, p.a.isCompared(ctx, p.Stat))
		if err == nil {
			err = p.pay(ctx, int64(len(extents))*costOfListedExtent, p.a.window())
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
	extents, _, err := p.a.c.vol.ReadExtents(ctx, p.file, r, math.MaxInt)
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
	if p.a.c.vol.CountExtents(p.file, &p.Stat); p.a.c.fs.Type() != filesystem.XFS {
		if _, err := p.completeSurvey(ctx); err != nil {
			return err
		}
	}
	m := DefragmentProgress{Before: p.record.extents, Now: p.Extents, Looked: p.Size, Moved: p.record.moved}
	p.record.next = 0
	p.record.extents = p.Extents
	err := p.record.write(p.a.c, p.ID, p.file)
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
	ctx, stop := context.WithCancel(context.WithValue(ctx, optionalWork{}, true))
	defer stop()
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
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
	err = c.vol.WithoutNames(func() error {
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
// ends the pass, and waits for its current piece as RepeatAfter does. The caller holds NamesMu.
func (c *Coordinator) yieldDefragmentation(ctx context.Context, paths ...string) error {
	pass := c.defragmenter.open
	if pass == nil || pass.im.holderCount() > 0 {
		return nil
	}
	affects := func(p string) bool {
		return c.vol.Tree.IDAt(p) == pass.im.id || strings.HasPrefix(pass.im.name(), p+"/")
	}
	if !slices.ContainsFunc(paths, affects) {
		return nil
	}
	pass.stop()
	return c.vol.RepeatAfter(func() error {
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
		return filesystem.AsReadError(err)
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
		err := p.rewriteWindow(ctx, window, plan)
		if err = cmp.Or(err, ctx.Err()); err != nil { // closing the donor frees it without a wait
			return err
		}
		return filesystem.AsReadError(d.freeDonor(window))
	})
	if err == nil && p.record.moved > 0 {
		return im.dropFlagAfterPass(ctx)
	}
	if d.Moved > 0 && ctx.Err() == nil { // the pause may be long
		im.c.unshare.recheckImage(im)
	}
	return err
}

// rewriteWindow moves no run unless the free space has at most half as many extents as those runs.
func (p *defragmentPass) rewriteWindow(ctx context.Context, window layout.Range, plan []joinRun) error {
	var moving []layout.Extent
	for _, r := range plan {
		if r.moves {
			moving = append(moving, r.parts...)
		}
	}
	n, err := p.job.allocate(window, moving)
	if err != nil {
		return filesystem.AsReadError(err)
	}
	mayMove := len(moving) > 0 && n <= len(moving)/2
	if mayMove {
		limited, cancel := context.WithTimeout(ctx, maxPassWait)
		done, err := p.job.im.prepareSharing(limited)
		cancel()
		defer done()
		if err != nil {
			return err
		}
	} else if len(moving) > 0 {
		p.retryLater()
	}
	var next int64
	for _, r := range plan {
		if r.End() > next && (mayMove || !r.moves) {
			if next, err = p.step(ctx, r, window, mayMove); err != nil {
				return err
			}
		}
	}
	return nil
}

// step rewrites first and further runs of its piece in one change, and returns the offset up to which it has looked.
// mayMove says that the caller has prepared the image for sharing.
func (p *defragmentPass) step(ctx context.Context, first joinRun, window layout.Range, mayMove bool) (int64, error) {
	im, piece := p.job.im, first.Align(defragPiece).Intersect(window)
	limited := p.a.isCompared(ctx, p.Stat)
	next, cost := piece.End(), int64(0)
	waiting, cancel := context.WithTimeout(ctx, maxPassWait)
	defer cancel()
	err := im.change(waiting, piece, func() (effect.Kind, error) {
		if im.isCloned() { // its blocks only look unshared
			return effect.None, errPaused
		}
		_, plan, err := p.plan(ctx, piece, limited) // again, since hosts may have written meanwhile
		if err != nil {
			return effect.None, err
		}
		plan = slices.DeleteFunc(plan, func(r joinRun) bool { return r.End() <= first.Off || r.moves && !mayMove })
		began := time.Now()
		for i, r := range plan {
			if i > 0 && time.Since(began) > maxPassHold {
				next = r.Off
				break
			}
			if err := p.job.join(r); errors.Is(err, term.ErrEnded) {
				return effect.Freed, err // the handover must not wait for the new extents
			} else if err != nil {
				return effect.Remapped, err
			}
			p.record.moved += r.Len
			cost += max(r.Len, int64(len(r.parts))*costOfMovedExtent)
		}
		return effect.Remapped, nil
	})
	// A piece with a bad sector is left behind, so that a later try reaches the rest of the image.
	if err != nil && (!filesystem.IsReadError(err) || errors.Is(err, unix.ENOSPC)) {
		return 0, err
	}
	if next == piece.End() {
		p.record.next = piece.Align(defragPiece).End()
	}
	p.record.limited = p.record.limited || limited
	p.report()
	if err := errors.Join(err, p.record.write(p.a.c, p.ID, p.file)); err != nil {
		return 0, err
	}
	return next, p.pay(ctx, cost, 0)
}

// join makes a run one extent. The caller has the run exclusively.
//
// SaveBeforeChange: a chain takes unwritten blocks for holes, and lists a whole page of holes without holding its range.
// A block that got data meanwhile would fail a host's write, or be saved neither as a hole nor as data. So unwritten
// blocks are saved first, although their content stays. See TestBackgroundPassSavesHolesFirst.
//
// A fill leaves the written blocks alone, which a failed write could destroy. Like a mover, it writes what it has read at
// the same place, and does not trust the extent map.
func (d *defragmentJob) join(r joinRun) error {
	fs := d.im.c.fs
	var unwritten []layout.Range
	for _, e := range r.parts {
		if isUnwritten(e) {
			unwritten = append(unwritten, e.Range())
		}
	}
	if err := d.im.save(unwritten...); err != nil {
		return filesystem.AsReadError(err)
	}
	if !r.moves || fs.Type() == filesystem.Ext4 { // ext4's move leaves unwritten blocks as they are
		for _, part := range unwritten {
			if err := fs.KeepModTime(d.timeless, func() error { return d.copyTo(d.timeless, part) }); err != nil {
				return err
			}
		}
	}
	if r.moves {
		if err := d.move(d, r.Range); err != nil {
			return err
		}
	}
	d.Moved += r.Len
	return nil
}

// dropFlagAfterPass takes back the reflink flag that the donor has given the image, unless the image shares blocks.
func (im *image) dropFlagAfterPass(ctx context.Context) error {
	if im.c.fs.Type() != filesystem.XFS {
		return nil
	}
	if n, err := filesystem.MappedExtents(im.file); err != nil || n > maxFlagExtents {
		return err
	}
	if err := im.loadRange(ctx, layout.Range{Len: im.size()}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, maxPassWait)
	defer cancel()
	return im.freezeMapping(ctx, protocol.Everywhere, func() error {
		if im.isCloned() {
			return nil
		}
		if cleared, err := im.clearReflinkFlag(); !cleared || err != nil {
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
