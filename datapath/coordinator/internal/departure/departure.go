package departure

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// ErrDisturbed means that an image may have changes of which its holders have not told.
var ErrDisturbed = errors.New("the image was opened, resized or given other attributes meanwhile")

var errDeparted = fmt.Errorf("%w: it has moved to another volume", filesystem.ErrNotFound)

// Bounds of the waits for a sealed image, and of Seal for the namespace.
const (
	sealWait = 10 * time.Second
	sealPoll = 200 * time.Microsecond
)

// Departure watches an image that is about to move.
type Departure struct {
	Holders []protocol.NodeID // sorted; a node is named once for each of its holders
	Size    int64

	table *Table
	id    protocol.ImageID
	size  func() int64 // the present one
	move  string
	path  string

	// Guarded by Table.mu.
	disturbed bool
	sealed    chan struct{} // closed with the outcome; nil: not sealed
}

// Image describes an open image.
type Image struct {
	Path    string
	Size    func() int64
	Holders []protocol.NodeID // a node is named once for each of its holders
}

// Host knows the open images.
type Host interface {
	// Settled describes an open image that nobody is about to join. The caller holds NamesMu.
	Settled(id protocol.ImageID) (im Image, ok bool)
}

// Table has the images that are about to move, and the files that have.
type Table struct {
	vol      *mounted.Volume
	fs       *filesystem.Mount
	term     *term.Term
	maps     *extentmap.Reader
	host     Host
	arriving func() []protocol.ImageID // may be nil

	mu       sync.Mutex // guards what follows; taken after NamesMu
	watched  map[protocol.ImageID]*Departure
	departed []protocol.ImageID
}

// NewTable returns the Table of a volume. The coordinator's options describe departed and arriving.
func NewTable(
	vol *mounted.Volume, maps *extentmap.Reader, host Host,
	departed []protocol.ImageID, arriving func() []protocol.ImageID,
) *Table {
	return &Table{vol: vol, fs: vol.FS, term: vol.Term, maps: maps, host: host, arriving: arriving,
		watched: map[protocol.ImageID]*Departure{}, departed: slices.Clone(departed)}
}

// BeginDeparture watches the image with that ID, which the caller has open, until EndDeparture of that move. It waits
// for the nodes that may still write by the layouts of an earlier term.
func (t *Table) BeginDeparture(ctx context.Context, move string, id protocol.ImageID) (_ *Departure, err error) {
	if err := t.term.Enter(); err != nil {
		return nil, err
	}
	defer t.term.Exit(&err)
	if err := t.term.AwaitBarrier(ctx); err != nil {
		return nil, err
	}
	t.vol.NamesMu.Lock()
	defer t.vol.NamesMu.Unlock()
	im, ok := t.host.Settled(id)
	if !ok {
		return nil, ErrDisturbed
	}
	d := &Departure{table: t, id: id, size: im.Size, move: move, path: im.Path, Size: im.Size(), Holders: im.Holders}
	slices.Sort(d.Holders)

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.watched[id] != nil || slices.Contains(t.departed, id) {
		return nil, fmt.Errorf("image %s: %w: an earlier move to another volume has not finished",
			d.path, filesystem.ErrInUse)
	}
	t.watched[id] = d
	return d, nil
}

// Check returns ErrDisturbed if the departure can no longer be sealed.
func (d *Departure) Check() error {
	if d.size() != d.Size {
		return ErrDisturbed
	}
	d.table.mu.Lock()
	defer d.table.mu.Unlock()
	return d.checkLocked()
}

func (d *Departure) checkLocked() error {
	if d.disturbed || d.table.watched[d.id] != d {
		return ErrDisturbed
	}
	return nil
}

// Seal is Check, and makes opens, resizes, clones and snapshots of the image wait for Unseal or EndDeparture.
func (d *Departure) Seal(ctx context.Context) (err error) {
	t := d.table
	if err := t.term.Enter(); err != nil {
		return err
	}
	defer t.term.Exit(&err)
	for !t.vol.NamesMu.TryLock() { // the caller holds the image's I/O, and cannot wait for long
		if err := clock.Sleep(ctx, sealPoll); err != nil {
			return err
		}
	}
	defer t.vol.NamesMu.Unlock()
	if d.size() != d.Size { // by a holder's write beyond the end
		return ErrDisturbed
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err = d.checkLocked(); err == nil && d.sealed == nil {
		d.sealed = make(chan struct{})
	}
	return err
}

// Unseal undoes Seal. The caller knows that the image has not moved.
func (d *Departure) Unseal() {
	d.table.mu.Lock()
	defer d.table.mu.Unlock()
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
func (t *Table) EndDeparture(move string, id protocol.ImageID, departed bool) {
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
func (t *Table) MarkSuperseded(ctx context.Context, p string, id protocol.ImageID, by string) error {
	return t.vol.ChangeEntry(ctx, protocol.Meta{Epoch: t.term.Epoch()}, p, "mark as superseded", func() error {
		found, there, err := catalog.Find(t.fs, protocol.Meta{}, p)
		if err != nil || !there || found.ID != id {
			return err
		}
		if err := t.maps.AwaitUnlocked(ctx, id); err != nil {
			return err
		}
		f, _, err := t.fs.OpenImage(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		mark := func() error {
			return unix.Fsetxattr(int(f.Fd()), SupersededAttribute, []byte(catalog.DiskPrefix(id)+by), 0)
		}
		if err := t.vol.Unsealed(id, func() error { return t.fs.WithReserve(mark) }); err != nil {
			return err
		}
		return filesystem.SyncFile(f)
	})
}

// ForgetDeparted follows the deletion of a departed file.
func (t *Table) ForgetDeparted(id protocol.ImageID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.departed = slices.DeleteFunc(t.departed, func(other protocol.ImageID) bool { return other == id })
}

// AwaitSeals returns nil if none of the images at paths is sealed. Else it waits as RepeatAfter does.
func (t *Table) AwaitSeals(ctx context.Context, paths ...string) error {
	sealed := t.sealOf(paths)
	if sealed == nil {
		return nil
	}
	return t.vol.RepeatAfter(func() error {
		ctx, cancel := context.WithTimeout(ctx, sealWait)
		defer cancel()
		select {
		case <-sealed:
			return nil
		case <-t.term.Ctx.Done():
			return term.ErrEnded
		case <-ctx.Done():
			return fmt.Errorf("%w: it is being moved to another volume: try again", filesystem.ErrInUse)
		}
	})
}

func (t *Table) sealOf(paths []string) <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, d := range t.watched {
		if d.sealed != nil && slices.Contains(paths, d.path) {
			return d.sealed
		}
	}
	return nil
}

// IsWatched reports whether an image is about to move.
func (t *Table) IsWatched(id protocol.ImageID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.watched[id] != nil
}

// Admit lets a new writer at an image, which disturbs its departure. The caller holds NamesMu.
func (t *Table) Admit(id protocol.ImageID) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.watched[id]
	switch {
	case slices.Contains(t.departed, id):
		return errDeparted
	case d == nil:
		return nil
	case d.sealed != nil: // by another of its names
		return filesystem.ErrInUse
	}
	d.disturbed = true
	return nil
}

// AdmitChange is Admit for a change of the inode at p, which first waits as AwaitSeals and AwaitUnlocked do.
func (t *Table) AdmitChange(ctx context.Context, p string, id protocol.ImageID) error {
	if err := t.AwaitSeals(ctx, p); err != nil {
		return err
	}
	if err := t.maps.AwaitUnlocked(ctx, id); err != nil {
		return err
	}
	return t.Admit(id)
}

// FilesInTransit returns those that are the image of a move no more, or not yet.
func (t *Table) FilesInTransit() []protocol.ImageID {
	var arriving []protocol.ImageID
	if t.arriving != nil {
		arriving = t.arriving()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Concat(t.departed, arriving)
}

// InTransit reports whether FilesInTransit has the file.
func (t *Table) InTransit(id protocol.ImageID) bool {
	return slices.Contains(t.FilesInTransit(), id)
}

// CheckNoTransit refuses to rename or replace the entry at p if it is a file in transit, or a folder with one:
// the move would not find that file to delete it. The caller holds NamesMu.
func (t *Table) CheckNoTransit(p string) error {
	files := t.FilesInTransit()
	if len(files) == 0 || strings.HasPrefix(p, protocol.MoveFolder) {
		return nil
	}
	f, there, err := catalog.Find(t.fs, protocol.Meta{}, p)
	if err != nil {
		return err
	}
	found := []protocol.Stat{{ID: f.ID, Path: p}}
	if there && f.Mode&unix.S_IFMT == unix.S_IFDIR {
		if found, err = t.fs.Walk(p); err != nil {
			return err
		}
	}
	for _, st := range found {
		if slices.Contains(files, st.ID) {
			return fmt.Errorf("image %s: %w: its move has not ended", st.Path, filesystem.ErrInUse)
		}
	}
	return nil
}
