package coordinator

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// OnStep sets the function that is called at every crash point.
func (c *Coordinator) OnStep(fn func(step string)) { c.fs.OnCrashPoint(fn) }

// IsFatal reports whether err would fail the term.
func (c *Coordinator) IsFatal(err error) bool { return c.term.IsFatal(err) }

// Settle forgets recent allocations, as if settleTime had passed.
func (c *Coordinator) Settle() {
	for _, im := range c.images.all() {
		im.mu.Lock()
		im.remote.regions.all = time.Time{}
		clear(im.remote.regions.recent)
		im.mu.Unlock()
	}
}

// AwaitDeletions waits until the blocks of deleted files are free.
func (c *Coordinator) AwaitDeletions() error {
	if c.fs.Type() != filesystem.XFS {
		_, err := c.fs.SweepTrash(c.term.Ctx)
		return err
	}
	return c.unshare.AwaitDeletions(nil)
}

// GrantByExtents runs the check for unshared blocks and a grant to the remote holders.
func (c *Coordinator) GrantByExtents(call protocol.Call) error {
	im := c.images.find(call.Image)
	return errors.Join(im.checkSharing(c.term.Ctx), im.remote.grantInSteps(c.term.Ctx, layout.Range{Len: grantWindow}))
}

// RangeWaiters returns a function that counts the operations which wait for a range of an image. It
// works while the image is being closed, too.
func (c *Coordinator) RangeWaiters(call protocol.Call) func() int {
	im := c.images.find(call.Image)
	return func() int {
		im.mu.Lock()
		defer im.mu.Unlock()
		return len(im.locks.waiting)
	}
}

// The steps of an unmap.
const (
	GiveUpStep     = giveUpStep
	StepsPerCommit = stepsPerCommit
)

// UncommittedClaims returns the number of claims that wait for a commit.
func (c *Coordinator) UncommittedClaims() int { return c.claims.Len() }

// WithAllocationsHeld calls fn as a user of the reserve pool, which keeps all allocations waiting.
func (c *Coordinator) WithAllocationsHeld(fn func()) {
	tried := false
	_ = c.fs.WithReserve(func() error {
		if !tried {
			tried = true
			return unix.ENOSPC
		}
		fn()
		return nil
	})
}

// Queued returns how many transfers wait for the lane.
func (k *Carrier) Queued() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.queue)
}

// LentBuffers returns how many fill buffers are in use.
func (c *Coordinator) LentBuffers() int { return c.fillBuffers.Lent() }

// TermEnded is closed when background work has to stop.
func (c *Coordinator) TermEnded() <-chan struct{} { return c.term.Ctx.Done() }

// RecheckAll looks for unshared blocks in all open images, and returns a function that reports the end.
func (c *Coordinator) RecheckAll() (done func() bool) {
	for _, im := range c.images.all() {
		c.unshare.RecheckImage(lentImage{im})
	}
	return func() bool { return !c.unshare.IsBusy() }
}

// RenameUnlocked renames a file without the namespace lock.
func (c *Coordinator) RenameUnlocked(from, to string) error { return c.fs.Rename(from, to, 0) }

// EvictAttributes gives a snapshot's file so large an attribute that all its attributes move to a block of their own.
func (c *Coordinator) EvictAttributes(name, p string) error {
	f, _, err := c.vol.Snapshots.OpenImage(name, p)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fsetxattr(int(f.Fd()), "user.large", make([]byte, 1024), 0), f.Close())
}

// DefragmentBlindly moves r of an image, as defragmentation would if the extent map showed all of r as written.
func (c *Coordinator) DefragmentBlindly(ctx context.Context, call protocol.Call, r layout.Range) (err error) {
	im, err := c.enterImage(call)
	if err != nil {
		return err
	}
	defer c.term.Exit(&err)
	d, err := c.defragmenter.NewJob(lentImage{im})
	if err != nil {
		return err
	}
	defer d.Close()
	done, err := im.fork.prepareSharing(ctx)
	defer done()
	if err != nil {
		return err
	}
	return im.change(ctx, r, func() (effect.Kind, error) { return effect.Remapped, d.Move(r) })
}

// AccountedMemory returns an image's part of LayoutMemory.
func (c *Coordinator) AccountedMemory(call protocol.Call) int64 {
	im := c.images.find(call.Image)
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.forgetting.account.Total()
}

// ForgetLayout forgets the regions of r, as if the layouts had reached their limit.
func (c *Coordinator) ForgetLayout(call protocol.Call, r layout.Range) {
	im := c.images.find(call.Image)
	im.mu.Lock()
	defer im.mu.Unlock()
	im.forgetting.forget(protocol.Regions(r))
}

// LimitLayouts sets the limit for all layouts of the process, and returns a function that reports whether they keep it.
func LimitLayouts(bytes int64) (kept func() bool) {
	nodeBudget.SetLimit(bytes)
	return func() bool { return nodeBudget.Layouts() <= bytes }
}

// RecordFailedWrite notes a write of r as failed.
func (c *Coordinator) RecordFailedWrite(call protocol.Call, r layout.Range) {
	failed := &mappingWrite{P: make([]byte, r.Len), Off: r.Off, err: unix.EIO}
	c.images.find(call.Image).writer.recordWritten([]*mappingWrite{failed}, nil)
}

// SweepOrigins runs the sweep that follows a mount after a delay.
func (c *Coordinator) SweepOrigins() { c.names.SweepOrigins(c.term.Ctx, ".") }

// LoseName moves an entry to lost+found as a repair does, which leaves its snapshots and its chain's seal alone.
func (c *Coordinator) LoseName(p, name string) error {
	return c.vol.Unsealed(c.vol.Tree.IDAt(p), func() error { return c.fs.RenameNew(p, filesystem.LostAndFound+"/"+name) })
}

// SetOrigin replaces the origin of an entry, as an older release leaves it behind.
func (c *Coordinator) SetOrigin(p, origin string) error {
	f, err := c.fs.OpenEntry(p)
	if err != nil {
		return err
	}
	defer f.Close()
	return c.vol.Unsealed(c.vol.Tree.IDAt(p), func() error { return filesystem.SetOrigin(f, origin) })
}

// OriginOf returns the origin of an entry.
func (c *Coordinator) OriginOf(p string) (string, error) {
	f, err := c.fs.OpenEntry(p)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return filesystem.Origin(f)
}

// ClaimAndCrash is an Open that loses power once it has recorded its term on the volume.
func ClaimAndCrash(ctx context.Context, dev *device.Device, o Options) error {
	m, err := filesystem.Open(dev, o.Twin)
	if err != nil {
		return err
	}
	c := newCoordinator(dev, m, o.withDefaults())
	if err := c.claim.OpenChains(c.chainHost()); err != nil {
		return errors.Join(err, c.Close(ctx))
	}
	return errors.Join(c.Shutdown(), c.Handover(ctx))
}
