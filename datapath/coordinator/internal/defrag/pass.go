package defrag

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
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A background pass keeps its image open, but is no holder. Whatever an open image would refuse first ends the pass
// (Yield). The pass changes no content, so it saves only holes for a chain, and it keeps the
// image's modification time, which is the chain's seal.

const (
	maxPassWindow = 128 << 20 // allocated at a time

	// The bytes that count against the rate.
	costOfListedExtent = 512
	costOfMovedExtent  = 64 << 10 // at least

	maxPassHold = 50 * time.Millisecond // after which a change begins no further run
)

// MaxWait bounds the wait of a pass for a range and its recall, during which hosts wait too.
const MaxWait = 3 * time.Second

// Pass is the background defragmentation of one image.
type Pass struct {
	protocol.Stat
	a      *Defragmenter
	record passRecord
	file   *os.File // open during run
	job    *Job     // set while the image is open
	survey passSurvey
	begun  bool // the survey has found the pass worthwhile
}

// NewPass returns a pass over an image. Examine tells whether it is due.
func (a *Defragmenter) NewPass(st protocol.Stat) *Pass { return &Pass{a: a, Stat: st} }

// passSurvey counts what a pass would achieve.
type passSurvey struct {
	next           int64 // the offset at which to continue
	extents, joins int
	shares, moves  bool
}

// openFile returns errPaused unless the image is available.
func (p *Pass) openFile() (*os.File, error) {
	f, st, err := p.a.fs.OpenImage(p.Path)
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
func (p *Pass) isAvailable() bool {
	a := p.a
	return a.vol.Tree.IDAt(p.Path) == p.ID && !a.departures.InTransit(p.ID) && !a.departures.IsWatched(p.ID) &&
		!a.clones.IsCloned(p.ID)
}

// Examine reads the image's inode. obstacle says why a fragmented image stays so, if the administrator can change that.
func (p *Pass) Examine(ctx context.Context) (isDue bool, obstacle string) {
	f, err := p.openFile()
	if err != nil {
		return false, ""
	}
	defer func() { _ = f.Close() }()
	p.record = readPassRecord(f)
	p.a.vol.CountExtents(f, &p.Stat)
	switch {
	case p.a.fs.Type() != filesystem.XFS:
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

func (p *Pass) isFragmented() bool {
	return p.Extents >= p.a.MinExtents && p.Used/int64(p.Extents) < largeExtent
}

// isCold reports whether the pass would start a long read of the extent map. Nothing could slow that read down, and a
// deletion, a rename or a handover would have to wait for it.
func (p *Pass) isCold(f *os.File) bool {
	x, _ := p.a.fs.OpenExtentMap(f)
	if x == nil {
		return false
	}
	defer x.Close()
	return extentmap.IsLongRead(x) && !p.a.maps.Has(f)
}

// isDue reports whether a pass is unfinished, or may achieve more than the last pass.
func (p *Pass) isDue(ctx context.Context) bool {
	last := p.record
	change := max(p.Extents-last.extents, last.extents-p.Extents)
	retry := last.retry != 0 && time.Now().Unix() >= last.retry
	return last.next > 0 ||
		p.isFragmented() && (change > last.extents/4 || retry || last.limited && !p.a.isCompared(ctx, p.Stat))
}

func (p *Pass) retryLater() {
	p.record.retry = time.Now().Add(retryDelays * p.a.Delay).Unix()
}

// Run does the pass, or the rest of it.
func (p *Pass) Run(ctx context.Context) (err error) {
	a := p.a
	if err := a.term.Enter(); err != nil {
		return errPaused
	}
	defer a.term.Exit(&err)
	if p.file, err = p.openFile(); err != nil {
		return filesystem.AsReadError(err)
	}
	defer func() { _ = p.file.Close() }()
	if p.isCold(p.file) {
		return nil
	}
	if err := a.maps.Load(ctx, p.file); err != nil {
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
func (p *Pass) begin(ctx context.Context) (worthwhile bool, err error) {
	s, err := p.completeSurvey(ctx)
	if err != nil || !p.isDue(ctx) {
		return false, err
	}
	p.record = passRecord{extents: p.Extents, limited: p.a.isCompared(ctx, p.Stat)}
	if s.shares {
		p.retryLater()
	}
	// A reflink flag that cannot be cleared slows writes for good. Only a long read of the extent map is worse.
	keepsFlag := s.moves && p.Extents-s.joins > reflink.MaxFlagExtents && p.a.fs.LacksReflinkFlag(p.file)
	if s.joins*10 >= p.Extents && (!keepsFlag || p.Extents > extentmap.ShortExtents) {
		p.begun = true
		return true, nil
	}
	return false, p.record.write(p.a, p.ID, p.file)
}

// completeSurvey starts or continues a survey, and sets Extents.
func (p *Pass) completeSurvey(ctx context.Context) (passSurvey, error) {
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
		p.a.vol.CountExtents(p.file, &p.Stat)
	}
	return result, err
}

// eachWindow calls fn for each window from off on that has blocks, within the rate.
func (p *Pass) eachWindow(
	ctx context.Context, off int64, fn func(window layout.Range, extents []layout.Extent, plan []joinRun) error,
) error {
	a := p.a
	for end := p.Size &^ (a.fs.BlockSize() - 1); off < end; { // a partial last block stays
		first, _, err := a.vol.ReadExtents(ctx, p.file, layout.Range{Off: off, Len: end - off}, 1)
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

func (p *Pass) plan(ctx context.Context, r layout.Range, limited bool) ([]layout.Extent, []joinRun, error) {
	extents, _, err := p.a.vol.ReadExtents(ctx, p.file, r, math.MaxInt)
	if err != nil {
		return nil, nil, err
	}
	plan, err := planJoins(r, extents, limited)
	return extents, plan, err
}

func (p *Pass) report() {
	p.a.status.Store(&DefragmentStatus{Path: p.Path, Done: min(p.record.next, p.Size), Size: p.Size})
}

func (p *Pass) pay(ctx context.Context, n, need int64) error {
	err := p.a.pay(ctx, n, need)
	if err == nil && !p.isAvailable() {
		return errPaused
	}
	return err
}

// finish records the end of the pass.
func (p *Pass) finish(ctx context.Context) error {
	if p.a.vol.CountExtents(p.file, &p.Stat); p.a.fs.Type() != filesystem.XFS {
		if _, err := p.completeSurvey(ctx); err != nil {
			return err
		}
	}
	m := DefragmentProgress{Before: p.record.extents, Now: p.Extents, Looked: p.Size, Moved: p.record.moved}
	p.record.next = 0
	p.record.extents = p.Extents
	err := p.record.write(p.a, p.ID, p.file)
	if err == nil && m.Moved > 0 && p.a.Finished != nil {
		p.a.Finished(p.Path, m)
	}
	return err
}

// openPass is a pass that keeps its image open.
type openPass struct {
	im     Image
	stop   context.CancelFunc
	closed chan struct{}
}

// withImage keeps the image open during work, whose context ends when the pass has to yield.
func (p *Pass) withImage(ctx context.Context, work func(context.Context, Image) error) error {
	a := p.a
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	a.vol.NamesMu.Lock()
	defer a.vol.NamesMu.Unlock()
	if !p.isAvailable() || a.host.IsBeingReplaced(p.ID) {
		return errPaused
	}
	im, err := a.host.OpenImage(p.Path)
	if errors.Is(err, filesystem.ErrInodeLocked) {
		return errPaused
	}
	if err != nil {
		return err
	}
	p.Size = im.Size()
	p.a.open = &openPass{im: im, stop: stop, closed: make(chan struct{})}
	defer close(p.a.open.closed)
	defer func() { p.a.open = nil }()
	return im.KeepOpen(ctx, func(ctx context.Context) error { return work(ctx, im) })
}

// Yield returns nil unless only a background pass keeps an image at or below these paths open. Else it
// ends the pass, and waits for its current piece as RepeatAfter does. The caller holds NamesMu.
func (a *Defragmenter) Yield(ctx context.Context, paths ...string) error {
	pass := a.open
	if pass == nil || pass.im.HasHolders() {
		return nil
	}
	affects := func(p string) bool {
		return a.vol.Tree.IDAt(p) == pass.im.ID() || strings.HasPrefix(pass.im.Name(), p+"/")
	}
	if !slices.ContainsFunc(paths, affects) {
		return nil
	}
	pass.stop()
	return a.vol.RepeatAfter(func() error {
		select {
		case <-pass.closed: // at the latest with the term
			return nil
		case <-ctx.Done():
			return fmt.Errorf("wait for a piece that is being defragmented: %w: %w", unix.ETIMEDOUT, ctx.Err())
		}
	})
}

// rewrite joins the extents from the recorded offset on.
func (p *Pass) rewrite(ctx context.Context, im Image) (err error) {
	if im.LeavesSpareBlocks() { // sharing the donor's blocks would make each write a first write
		return nil
	}
	if err := im.AwaitWarm(ctx); err != nil {
		return err
	}
	d, err := p.a.NewJob(im)
	p.job = d
	if err != nil {
		return filesystem.AsReadError(err)
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	if d.timeless, err = p.a.fs.Reopen(im.File(), unix.O_RDWR|unix.O_DIRECT); err != nil {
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
		return im.DropFlagAfterPass(ctx)
	}
	if d.Moved > 0 && ctx.Err() == nil { // the pause may be long
		p.a.sharing.RecheckFile(im.ID())
	}
	return err
}

// rewriteWindow moves no run unless the free space has at most half as many extents as those runs.
func (p *Pass) rewriteWindow(ctx context.Context, window layout.Range, plan []joinRun) error {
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
		limited, cancel := context.WithTimeout(ctx, MaxWait)
		done, err := p.job.im.PrepareSharing(limited)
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
func (p *Pass) step(ctx context.Context, first joinRun, window layout.Range, mayMove bool) (int64, error) {
	im, piece := p.job.im, first.Align(defragPiece).Intersect(window)
	limited := p.a.isCompared(ctx, p.Stat)
	next, cost := piece.End(), int64(0)
	waiting, cancel := context.WithTimeout(ctx, MaxWait)
	defer cancel()
	err := im.Change(waiting, piece, func() (effect.Kind, error) {
		if p.a.clones.IsCloned(p.ID) { // its blocks only look unshared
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
	if err := errors.Join(err, p.record.write(p.a, p.ID, p.file)); err != nil {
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
func (d *Job) join(r joinRun) error {
	fs := d.a.fs
	var unwritten []layout.Range
	for _, e := range r.parts {
		if isUnwritten(e) {
			unwritten = append(unwritten, e.Range())
		}
	}
	if err := d.im.Save(unwritten...); err != nil {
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
		if err := d.Move(r.Range); err != nil {
			return err
		}
	}
	d.Moved += r.Len
	return nil
}
