package coordinator

import (
	"os"

	"lunar/datapath/coordinator/internal/claims"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// The changes of an image under the rules of package claims.

// mayShare reports whether r may have blocks that are shared, or were at the last commit.
func (im *image) mayShare(r layout.Range) bool {
	return im.c.fs.Type() == filesystem.XFS && r.Len > 0 &&
		!im.currentLayout().Is(r, func(s layout.State) bool { return s == layout.Written || s.Zero() })
}

// claimOf returns a claim of the ranges. The caller holds them, and the image's clones have them, so
// nobody else moves their blocks or begins to share them.
func (im *image) claimOf(ranges ...layout.Range) (*claims.Claim, error) {
	var all []layout.Extent
	for _, r := range ranges {
		if im.mayShare(r) {
			extents, err := im.c.claims.ExtentsIn(im.file, r)
			if err != nil {
				return nil, err
			}
			all = append(all, extents...)
		}
	}
	return claims.New(im.id, all), nil
}

// giveUp calls change, which writes, frees or replaces the blocks of r, under a claim. The caller
// commits the image afterwards.
func (im *image) giveUp(r layout.Range, change func() error) error {
	k, err := im.claimOf(r)
	if err != nil {
		return err
	}
	return im.c.claims.With(k, change)
}

// setSize durably changes a file's size from one to another, under a claim. XFS also writes the block in
// which the shorter size ends.
func (c *Coordinator) setSize(id protocol.ImageID, f *os.File, from, to int64, key protocol.Key) error {
	resize := func() error {
		return c.vol.Unsealed(id, func() error {
			if err := c.reserve.AllocateGrowth(f, from, to); err != nil {
				return err
			}
			return c.vol.Tree.SetSize(f, to, key)
		})
	}
	if c.fs.Type() != filesystem.XFS {
		return resize()
	}
	extents, err := c.claims.ExtentsIn(f, layout.Range{Off: min(from, to), Len: from - min(from, to) + 1})
	if err != nil {
		return err
	}
	return c.claims.WithCommitting(claims.New(id, extents), resize)
}

// giveUpStep is the number of extents that are freed or replaced in one call. XFS holds all I/O to the
// file meanwhile, and the other owners of these blocks and the end of the term wait too.
const giveUpStep = 256

// stepsPerCommit bounds the claims that one change leaves in the table, where each new claim searches them.
const stepsPerCommit = 64

// giveUpInSteps is giveUp for any number of extents. It calls change for one part of r after the other.
func (im *image) giveUpInSteps(r layout.Range, change func(part layout.Range) error) (err error) {
	for step := 1; ; step++ {
		front := r
		if r.Len > giveUpStep*im.c.fs.BlockSize() {
			if _, front, err = filesystem.FirstExtents(im.file, r, giveUpStep); err != nil {
				return err
			}
		}
		if err = im.giveUp(front, func() error { return change(front) }); err != nil || front == r {
			return err
		}
		if im.c.fs.CrashPoint("part given up"); im.c.term.Ctx.Err() != nil {
			return term.ErrEnded
		}
		if step%stepsPerCommit == 0 {
			if err = im.writer.commit(); err != nil {
				return err
			}
		}
		r = layout.Range{Off: front.End(), Len: r.Len - front.Len}
	}
}

// punchHole frees the whole blocks of r. A thick image gets unwritten blocks instead.
func (im *image) punchHole(r layout.Range) error {
	punch := im.c.fs.PunchHole
	if im.isMarkedThick() {
		punch = im.c.fs.PunchAndPreallocate
	}
	return im.giveUpInSteps(r, func(part layout.Range) error {
		im.punchMu.Lock()
		defer im.punchMu.Unlock()
		return punch(im.file, part)
	})
}

// writeBufferedClaimed is filesystem.WriteBuffered under a claim. Pages are written back at any time, so
// several owners of one block are written one after the other.
func (im *image) writeBufferedClaimed(p []byte, off int64) error {
	r, block := layout.Range{Off: off, Len: int64(len(p))}, im.c.fs.BlockSize()
	from := min(off, im.size()) // XFS zeroes the rest of the last block
	k, err := im.claimOf(layout.Range{Off: from, Len: r.End() - from})
	if err != nil {
		return err
	}
	if blocks := r.Align(block); k.HasTwins() && blocks.Len > block {
		half := blocks.Off + blocks.Len/block/2*block - off
		if err := im.writeBufferedClaimed(p[:half], off); err != nil {
			return err
		}
		return im.writeBufferedClaimed(p[half:], off+half)
	}
	write := func() error { return filesystem.WriteBuffered(im.file, p, off) }
	return im.c.claims.With(k, func() error { return im.c.vol.Unsealed(im.id, write) })
}
