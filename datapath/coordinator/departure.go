package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// An image moves to another volume while its holders write. They log their own changes, so the coordinator only has
// to prove that there is no other writer (SoleWriters): whoever opens the image, or changes its size or inode,
// disturbs its Departure, and between Seal and the outcome nobody can. Once it has departed, its file is no image
// any more.

// ErrDisturbed means that an image may have changes of which its holders have not told.
var ErrDisturbed = errors.New("the image was opened, resized or given other attributes meanwhile")

var errDeparted = fmt.Errorf("%w: it has moved to another volume", ErrNotFound)

// Bounds of the waits for a sealed image, and of Seal for the namespace.
const (
	sealWait = 10 * time.Second
	sealPoll = 200 * time.Microsecond
)

// Departure watches an image that is about to move.
type Departure struct {
	Holders []protocol.NodeID // sorted; a node is named once for each of its holders
	Size    int64

	c    *Coordinator
	im   *image
	move string
	path string

	// Guarded by departureTable.mu.
	disturbed bool
	sealed    chan struct{} // closed with the outcome; nil: not sealed
}

// departureTable has the images that are about to move, and the files that have.
type departureTable struct {
	mu       sync.Mutex // guards what follows; taken after NamesMu
	watched  map[protocol.ImageID]*Departure
	departed []protocol.ImageID
}

// BeginDeparture watches the image with that ID, which the caller has open, until EndDeparture of that move. It waits
// for the nodes that may still write by the layouts of an earlier term.
func (c *Coordinator) BeginDeparture(ctx context.Context, move string, id protocol.ImageID) (_ *Departure, err error) {
	if err := c.term.Enter(); err != nil {
		return nil, err
	}
	defer c.term.Exit(&err)
	if err := c.term.AwaitBarrier(ctx); err != nil {
		return nil, err
	}
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	im := c.images.find(id)
	if im == nil || im.joining.Load() > 0 {
		return nil, ErrDisturbed
	}
	d := &Departure{c: c, im: im, move: move, path: im.name(), Size: im.size()}
	im.mu.Lock()
	for _, h := range im.holders {
		d.Holders = append(d.Holders, h.node)
	}
	im.mu.Unlock()
	slices.Sort(d.Holders)

	t := &c.departures
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.watched[id] != nil || slices.Contains(t.departed, id) {
		return nil, fmt.Errorf("image %s: %w: an earlier move to another volume has not finished", d.path, ErrInUse)
	}
	t.watched[id] = d
	return d, nil
}

// Check returns ErrDisturbed if the departure can no longer be sealed.
func (d *Departure) Check() error {
	if d.im.size() != d.Size {
		return ErrDisturbed
	}
	d.c.departures.mu.Lock()
	defer d.c.departures.mu.Unlock()
	return d.checkLocked()
}

func (d *Departure) checkLocked() error {
	if d.disturbed || d.c.departures.watched[d.im.id] != d {
		return ErrDisturbed
	}
	return nil
}

// Seal is Check, and makes opens, resizes, clones and snapshots of the image wait for Unseal or EndDeparture.
func (d *Departure) Seal(ctx context.Context) (err error) {
	c := d.c
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Exit(&err)
	for !c.vol.NamesMu.TryLock() { // the caller holds the image's I/O, and cannot wait for long
		if err := clock.Sleep(ctx, sealPoll); err != nil {
			return err
		}
	}
	defer c.vol.NamesMu.Unlock()
	if d.im.size() != d.Size { // by a holder's write beyond the end
		return ErrDisturbed
	}
	c.departures.mu.Lock()
	defer c.departures.mu.Unlock()
	if err = d.checkLocked(); err == nil && d.sealed == nil {
		d.sealed = make(chan struct{})
	}
	return err
}

// Unseal undoes Seal. The caller knows that the image has not moved.
func (d *Departure) Unseal() {
	d.c.departures.mu.Lock()
	defer d.c.departures.mu.Unlock()
	d.unsealLocked()
}

func (d *Departure) unsealLocked() {
	if d.sealed != nil {
		close(d.sealed)
		d.sealed = nil
	}
}

// EndDeparture ends a move's watch of an image, if there is one. The caller knows whether it has departed, and that
// this can no longer change. From then on, a departed file can only be deleted. Another move's watch stays: a file
// that was renamed while a move waited can have a second one.
func (c *Coordinator) EndDeparture(move string, id protocol.ImageID, departed bool) {
	t := &c.departures
	t.mu.Lock()
	defer t.mu.Unlock()
	if departed && !slices.Contains(t.departed, id) {
		t.departed = append(t.departed, id)
	}
	if d := t.watched[id]; d != nil && d.move == move {
		d.unsealLocked()
		delete(t.watched, id)
	}
}

// SupersededAttribute marks a departed file on its own disk, for the case that the file outlives its move or the
// database forgets that move. The value is DiskPrefix of the file's ID, and the image's new name.
const SupersededAttribute = "user.lunar.superseded"

// MarkSuperseded durably gives the departed file at p its SupersededAttribute. It does nothing if that file is gone.
func (c *Coordinator) MarkSuperseded(ctx context.Context, p string, id protocol.ImageID, by string) error {
	return c.vol.ChangeEntry(ctx, protocol.Meta{Epoch: c.opts.Epoch}, p, "mark as superseded", func() error {
		found, there, err := catalog.Find(c.fs, protocol.Meta{}, p)
		if err != nil || !there || found.ID != id {
			return err
		}
		if err := c.maps.AwaitUnlocked(ctx, id); err != nil {
			return err
		}
		f, _, err := c.fs.OpenImage(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		mark := func() error { return unix.Fsetxattr(int(f.Fd()), SupersededAttribute, []byte(DiskPrefix(id)+by), 0) }
		if err := c.vol.Unsealed(id, func() error { return c.fs.WithReserve(mark) }); err != nil {
			return err
		}
		return filesystem.SyncFile(f)
	})
}

// ForgetDeparted follows the deletion of a departed file.
func (c *Coordinator) ForgetDeparted(id protocol.ImageID) {
	t := &c.departures
	t.mu.Lock()
	defer t.mu.Unlock()
	t.departed = slices.DeleteFunc(t.departed, func(other protocol.ImageID) bool { return other == id })
}

// awaitSeals returns nil if none of the images at paths is sealed. Else it waits as RepeatAfter does.
func (c *Coordinator) awaitSeals(ctx context.Context, paths ...string) error {
	sealed := c.departures.sealOf(paths)
	if sealed == nil {
		return nil
	}
	return c.vol.RepeatAfter(func() error {
		ctx, cancel := context.WithTimeout(ctx, sealWait)
		defer cancel()
		select {
		case <-sealed:
			return nil
		case <-c.term.Ctx.Done():
			return term.ErrEnded
		case <-ctx.Done():
			return fmt.Errorf("%w: it is being moved to another volume: try again", ErrInUse)
		}
	})
}

func (t *departureTable) sealOf(paths []string) <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, d := range t.watched {
		if d.sealed != nil && slices.Contains(paths, d.path) {
			return d.sealed
		}
	}
	return nil
}

func (t *departureTable) isWatched(id protocol.ImageID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.watched[id] != nil
}

// admit lets a new writer at an image, which disturbs its departure. The caller holds NamesMu.
func (t *departureTable) admit(id protocol.ImageID) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.watched[id]
	switch {
	case slices.Contains(t.departed, id):
		return errDeparted
	case d == nil:
		return nil
	case d.sealed != nil: // by another of its names
		return ErrInUse
	}
	d.disturbed = true
	return nil
}

// admitChange is admit for a change of the inode at p, which first waits as awaitSeals and AwaitUnlocked do.
func (c *Coordinator) admitChange(ctx context.Context, p string, id protocol.ImageID) error {
	if err := c.awaitSeals(ctx, p); err != nil {
		return err
	}
	if err := c.maps.AwaitUnlocked(ctx, id); err != nil {
		return err
	}
	return c.departures.admit(id)
}

// filesInTransit returns those that are the image of a move no more, or not yet.
func (c *Coordinator) filesInTransit() []protocol.ImageID {
	var arriving []protocol.ImageID
	if c.opts.Arriving != nil {
		arriving = c.opts.Arriving()
	}
	c.departures.mu.Lock()
	defer c.departures.mu.Unlock()
	return slices.Concat(c.departures.departed, arriving)
}

func (c *Coordinator) inTransit(id protocol.ImageID) bool {
	return slices.Contains(c.filesInTransit(), id)
}

// checkNoTransit refuses to rename or replace the entry at p if it is a file in transit, or a folder with one:
// the move would not find that file to delete it. The caller holds NamesMu.
func (c *Coordinator) checkNoTransit(p string) error {
	files := c.filesInTransit()
	if len(files) == 0 || strings.HasPrefix(p, protocol.MoveFolder) {
		return nil
	}
	f, there, err := catalog.Find(c.fs, protocol.Meta{}, p)
	if err != nil {
		return err
	}
	found := []protocol.Stat{{ID: f.ID, Path: p}}
	if there && f.Mode&unix.S_IFMT == unix.S_IFDIR {
		if found, err = c.fs.Walk(p); err != nil {
			return err
		}
	}
	for _, st := range found {
		if slices.Contains(files, st.ID) {
			return fmt.Errorf("image %s: %w: its move has not ended", st.Path, ErrInUse)
		}
	}
	return nil
}

// openSettled opens an image, but no file in transit.
func (c *Coordinator) openSettled(p string) (*os.File, protocol.Stat, error) {
	if err := c.checkRecovered(p); err != nil {
		return nil, protocol.Stat{}, err
	}
	f, st, err := c.fs.OpenImage(p)
	if err == nil && c.inTransit(st.ID) {
		return nil, protocol.Stat{}, errors.Join(fmt.Errorf("%w: it is on another volume", ErrNotFound), f.Close())
	}
	return f, st, err
}
