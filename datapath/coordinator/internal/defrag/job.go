package defrag

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Defragment allocates one window at a time and blocks I/O to one piece at a time.
const (
	defragWindow = 1 << 30
	defragPiece  = 8 << 20
	defragBuffer = 1 << 20 // copied at a time
)

// DefragmentProgress describes how far Defragment has come with an image.
type DefragmentProgress struct {
	Before, Now int   // extents; Now is counted at the end
	Looked      int64 // bytes examined
	Moved       int64 // bytes relocated
	Taken       int64 // bytes of the volume that rewriting crowded regions has cost

	Crowded   bool  // crowded regions are left
	WouldTake int64 // bytes that rewriting them would cost
}

// Defragment reduces the number of an image's extents while it is in use. Piece by piece it recalls
// a range, copies it to contiguous blocks, remaps it and grants it again. A crash leaves each piece
// either moved or not. It skips unwritten blocks, and blocks shared with a snapshot, which moving
// would duplicate.
func (a *Defragmenter) Defragment(
	ctx context.Context, node protocol.NodeID, path string, progress func(DefragmentProgress),
) (DefragmentProgress, error) {
	return a.defragment(ctx, node, path, &Job{progress: progress})
}

func (a *Defragmenter) defragment(
	ctx context.Context, node protocol.NodeID, path string, d *Job,
) (m DefragmentProgress, err error) {
	err = a.host.WithImage(ctx, node, path, func(im Image) (err error) {
		d.a, d.im = a, im
		if err = im.AwaitWarm(ctx); err == nil {
			err = d.run(ctx)
		}
		return catalog.Explain(path, "defragment", err)
	})
	return d.DefragmentProgress, err
}

// Defragmentation replaces its source, but needs no second check of the extent map, because no content is derived from
// that map. The map only chooses ranges. A mover reads all of its range through the file, with holes as zeroes, writes
// that to the same range of the donor, and remaps only that range. A direct read looks its blocks up by itself, and
// fails if that fails. So both files have the same bytes there, and remapping any part of the range keeps the content.
// A map that omits extents leaves them where they are; a map that invents extents allocates zeroes.
// TestDefragmentByAWrongMap gives the movers a range that disregards the map.

// Job moves the blocks of one open image.
type Job struct {
	DefragmentProgress
	a        *Defragmenter
	im       Image
	donor    *os.File // has blocks for the window, at the same offsets
	timeless *os.File // the image, for changes that leave its times alone; may be nil
	progress func(DefragmentProgress)
	buf      []byte
	unshare  bool // it rewrites crowded regions
}

// NewJob returns a Job that only moves the ranges that it is given. The caller closes it.
func (a *Defragmenter) NewJob(im Image) (*Job, error) {
	d := &Job{a: a, im: im}
	err := d.openDonor()
	return d, err
}

func (d *Job) openDonor() (err error) {
	d.buf = filesystem.AlignedBuffer(defragBuffer)
	d.donor, err = d.a.fs.Open(".", unix.O_TMPFILE|unix.O_RDWR|unix.O_DIRECT, 0o600)
	return err
}

// Close frees the donor file.
func (d *Job) Close() error { return d.donor.Close() }

// Move moves a range of the image, with its content, to the donor file's blocks. The caller has the range exclusively.
func (d *Job) Move(r layout.Range) error {
	if d.a.fs.Type() == filesystem.Ext4 {
		return d.swap(r)
	}
	return d.remap(r)
}

func fd(f *os.File) int { return int(f.Fd()) }

// recount sets Now. The kernel could count by itself, but XFS would lock the file until it is done.
func (d *Job) recount(ctx context.Context) error {
	n := 0
	err := d.a.vol.VisitExtents(ctx, d.im.File(), d.im.Size(), func(layout.Extent) { n++ })
	if err == nil {
		d.Now = n
	}
	return err
}

func (d *Job) run(ctx context.Context) (err error) {
	if err := d.recount(ctx); err != nil {
		return err
	}
	d.Before = d.Now
	if err := d.openDonor(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	whole := layout.Range{Len: d.im.Size() &^ (d.a.fs.BlockSize() - 1)} // a partial last block stays
	improve := func(w layout.Range) error { return d.improveWindow(ctx, w) }
	if err := d.eachAllocated(whole, defragWindow, improve); err != nil {
		return err
	}
	d.report(whole.End())
	return d.recount(ctx)
}

// eachAllocated divides r at the multiples of step, and calls fn for each part that has blocks.
func (d *Job) eachAllocated(r layout.Range, step int64, fn func(part layout.Range) error) error {
	for r.Len > 0 {
		first, _, err := filesystem.FirstExtents(d.im.File(), r, 1)
		if err != nil || len(first) == 0 {
			return err
		}
		part := layout.Range{Off: max(r.Off, first[0].FileOff), Len: 1}.Align(step).Intersect(r)
		if part.Len <= 0 {
			return nil
		}
		if err := fn(part); err != nil {
			return err
		}
		r = layout.Range{Off: part.End(), Len: r.End() - part.End()}
	}
	return nil
}

func (d *Job) improveWindow(ctx context.Context, w layout.Range) error {
	// The blocks that an unfinished snapshot still lacks look unshared. A snapshot may begin between two windows.
	if err := d.a.clones.FinishAll(ctx, d.im.ID()); err != nil {
		return err
	}
	if d.unshare && !d.im.ReadOnly() {
		if err := d.rewriteCrowded(ctx, w); err != nil {
			return err
		}
	}
	if err := d.moveWindow(ctx, w); err != nil || d.im.ReadOnly() {
		return err
	}
	return d.countCrowded(ctx, w)
}

// moveWindow moves the fragmented parts of w, unless the free space is as fragmented.
func (d *Job) moveWindow(ctx context.Context, w layout.Range) error {
	parts, err := d.movable(w)
	if err != nil {
		return err
	}
	defer d.report(w.End())
	if len(parts) <= len(extent.Runs(parts)) {
		return nil
	}
	n, err := d.allocate(w, parts)
	better := n < len(parts)
	if err == nil && better {
		var done func()
		done, err = d.im.PrepareSharing(ctx)
		defer d.a.sharing.Recheck(nil)
		defer done()
	}
	if err != nil {
		return errors.Join(err, d.freeDonor(w))
	}
	if better {
		for _, run := range extent.Runs(parts) {
			if err = d.moveRun(ctx, run); err != nil {
				break
			}
		}
	}
	return errors.Join(err, d.freeDonor(w))
}

// movable returns the written, unshared extents of r.
func (d *Job) movable(r layout.Range) (out []layout.Extent, err error) {
	extents, err := extent.Grantable(d.im.File(), r, d.im.ReadOnly())
	for _, e := range extents {
		e = e.Clip(r.Off, r.End())
		if e.Len > 0 && e.State == layout.Written && (e.FileOff|e.Len)&(d.a.fs.BlockSize()-1) == 0 {
			out = append(out, e)
		}
	}
	return out, err
}

// allocate allocates all runs in the donor file and returns how many extents that took. For a full
// volume it returns math.MaxInt, and no error.
func (d *Job) allocate(w layout.Range, parts []layout.Extent) (extents int, err error) {
	for _, r := range extent.Runs(parts) {
		err := unix.Fallocate(int(d.donor.Fd()), 0, r.Off, r.Len)
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
			return math.MaxInt, nil
		}
		if err != nil {
			return 0, fmt.Errorf("allocate %d bytes: %w", r.Len, err)
		}
	}
	got, err := filesystem.Extents(d.donor, w)
	if err != nil {
		return 0, err
	}
	tiled, err := layout.Tile(w, got)
	tiled = slices.DeleteFunc(tiled, func(e layout.Extent) bool { return !e.State.Allocated() })
	return len(tiled), err
}

// freeDonor frees r in the donor file.
func (d *Job) freeDonor(r layout.Range) error {
	return d.a.fs.PunchHole(d.donor, r)
}

func (d *Job) moveRun(ctx context.Context, run layout.Range) error {
	for at := run.Off; at < run.End(); at += defragPiece {
		if err := d.a.term.CheckActive(ctx); err != nil {
			return err
		}
		piece := layout.Range{Off: at, Len: min(defragPiece, run.End()-at)}
		move := func() (effect.Kind, error) { return effect.Remapped, d.movePiece(piece) }
		if err := d.im.Change(ctx, piece, move); err != nil {
			return err
		}
		d.report(piece.End())
	}
	return nil
}

// movePiece moves the parts of r that are still unshared. The caller has r exclusively.
func (d *Job) movePiece(r layout.Range) error {
	parts, err := d.movable(r)
	if err != nil {
		return err
	}
	for _, part := range extent.Runs(parts) {
		if err := d.Move(part); err != nil {
			return err
		}
		d.Moved += part.Len
	}
	return nil
}

func (d *Job) report(off int64) {
	d.Looked = max(d.Looked, off)
	d.progress(d.DefragmentProgress)
}

// copyTo copies r of the image to f. A full thin device fails here, before any remapping. A failed write has changed no
// content, so like a failed read it ends the term only if the disk does not answer.
func (d *Job) copyTo(f *os.File, r layout.Range) error {
	for at := r.Off; at < r.End(); {
		if d.a.term.Ctx.Err() != nil {
			return term.ErrEnded
		}
		p := d.buf[:min(int64(len(d.buf)), r.End()-at)]
		if err := d.im.Pread(p, at); err != nil {
			return err
		}
		if err := filesystem.WriteFull(int(f.Fd()), p, at, false); err != nil {
			return filesystem.AsReadError(err)
		}
		at += int64(len(p))
	}
	return nil
}

// remap clones the donor file's blocks into the image and then frees them in the donor. The image's
// content is the same throughout.
func (d *Job) remap(r layout.Range) error {
	if err := d.copyTo(d.donor, r); err != nil {
		return err
	}
	if err := d.a.fs.RecordReflinkFlag(d.im.File()); err != nil {
		return err
	}
	_ = unix.Fadvise(fd(d.im.File()), r.Off, r.Len, unix.FADV_DONTNEED)
	err := d.im.GiveUpInSteps(r, func(part layout.Range) error {
		return filesystem.CloneRange(int(cmp.Or(d.timeless, d.im.File()).Fd()), part.Off, int(d.donor.Fd()), part)
	})
	if errors.Is(err, unix.EOPNOTSUPP) {
		return fmt.Errorf("%w: an XFS without reflink cannot be defragmented while it is in use",
			filesystem.ErrUnsupported)
	}
	return errors.Join(err, d.freeDonor(r))
}

// swap makes ext4 exchange the two files' blocks. ext4 copies r through the page cache, which must
// hold no stale pages. If the device refuses that copy, the blocks have the content already.
func (d *Job) swap(r layout.Range) error {
	if err := d.copyTo(d.donor, r); err != nil {
		return err
	}
	_ = unix.Fadvise(fd(d.im.File()), r.Off, r.Len, unix.FADV_DONTNEED)
	if err := d.a.fs.ExchangeBlocks(d.im.File(), d.donor, r); err != nil {
		return err
	}
	err := filesystem.SyncData(d.im.File())
	_ = unix.Fadvise(fd(d.im.File()), r.Off, r.Len, unix.FADV_DONTNEED)
	return err
}
