package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/datapath/wire/nbd"
	"lunar/internal/memory"
)

// backupImage is one image in a backup's snapshot.
type backupImage struct {
	b        *activeBackup
	path     string
	dataUnit int64 // of its map; 0 for an export, which needs all of Data

	image   *volume.Image
	layout  *layout.Layout // data and holes
	changes changedRanges  // relative to the base snapshot
	read    atomic.Int64   // bytes that were served

	scanMu  sync.Mutex // guards scanned; held until a scan is paid for, so that the next cannot run ahead
	scanned int64      // bytes
}

// open opens all images of the snapshot, and compares them with the base snapshot.
func (b *activeBackup) open(ctx context.Context) error {
	all, err := b.snapshots(ctx, func(name string) bool { return name == b.record.Served() || name == b.record.Since })
	if err != nil {
		return err
	}
	var served, bases []protocol.Snapshot
	for _, s := range all {
		if s.Name != b.record.Served() {
			continue
		}
		var base protocol.Snapshot
		if i := slices.IndexFunc(all, func(o protocol.Snapshot) bool { return o.Name != s.Name && o.Path == s.Path }); i >= 0 {
			base = all[i]
		}
		served = append(served, s)
		bases = append(bases, base)
		b.images = append(b.images, &backupImage{b: b, path: s.Path})
	}
	if len(b.images) == 0 {
		return errSnapshotGone(b.record.Served())
	}
	ctx = b.svc.deps.Jobs.ShowMemoryWaits(ctx, "backup.begin", b.v.Name())
	b.releaseLists, err = memory.Jobs().Keep(ctx, func(r *memory.Reservation) error {
		return b.prepareExports(ctx, served, bases, r)
	})
	return err
}

// prepareExports takes a snapshot and a base for each image. It keeps no list unless r has room for all of them.
func (b *activeBackup) prepareExports(
	ctx context.Context, served, bases []protocol.Snapshot, r *memory.Reservation,
) (err error) {
	maps := make([]coordinator.SnapshotMap, len(b.images))
	var total int64
	for i, im := range b.images {
		if maps[i], err = im.mapForExport(ctx, served[i], bases[i]); err != nil {
			return err
		}
		total += maps[i].Memory()
		if err := r.Grow(total); err != nil {
			return err
		}
	}
	for i, im := range b.images {
		if err := im.prepareExport(maps[i], layout.Sectors(served[i].Size)); err != nil {
			return err
		}
	}
	return nil
}

// open opens s, unless it is open, and returns its map. base may be the zero value.
func (im *backupImage) open(ctx context.Context, s, base protocol.Snapshot) (m coordinator.SnapshotMap, err error) {
	if im.image == nil {
		err = im.b.withAttachment(func(att *volumes.Attachment) (err error) {
			im.image, err = att.IO.OpenImage(ctx, protocol.SnapshotPath(s.Name, s.Path))
			return err
		})
	}
	if err == nil {
		err = im.b.awaitFinished(ctx, s)
	}
	if err != nil {
		return m, err
	}
	if err := im.b.awaitFinished(ctx, base); errors.Is(err, volume.ErrStalled) {
		return m, unusableBaseError(err)
	} else if err != nil {
		return m, err
	}
	call := snapshotCall{Image: refOf(s), Base: refOf(base), DataUnit: im.dataUnit}
	answer, err := im.b.svc.callCoordinator(ctx, im.b.v, call)
	return answer.SnapshotMap, err
}

// mapForExport opens s for NBD. An image that the base snapshot lacks counts as changed everywhere.
func (im *backupImage) mapForExport(ctx context.Context, s, base protocol.Snapshot) (coordinator.SnapshotMap, error) {
	m, err := im.open(ctx, s, base)
	if base.Name == "" {
		m.Changes = []coordinator.Change{{Range: layout.Range{Len: layout.Sectors(s.Size)}}}
	} else if api.ReasonOf(err) == api.UnusableBase { // it is unreadable, or was renamed just now
		return im.mapForExport(ctx, s, protocol.Snapshot{})
	}
	return m, err
}

func (im *backupImage) prepareExport(m coordinator.SnapshotMap, size int64) (err error) {
	im.changes.read, im.changes.all = im.scanAt, m.Changes
	im.changes.clip(size)
	extents := make([]layout.Extent, len(m.Data))
	for i, r := range m.Data {
		extents[i] = layout.Extent{FileOff: r.Off, DevOff: r.Off, Len: r.Len, State: layout.Shared}
	}
	im.layout, err = layout.New(size, extents)
	return err
}

// readAt fills p from the image, waiting for a buffer if necessary.
func (im *backupImage) readAt(ctx context.Context, p []byte, off int64) error {
	read := func() (int, error) { return im.image.ReadAt(p, off) }
	return im.b.svc.deps.Transfers.WithBuffer(ctx, im.b.v, len(p), read)
}

// scanAt is readAt for changes. It leaves the wait for the bandwidth to Marks, since its caller holds a lock that
// describe needs.
func (im *backupImage) scanAt(ctx context.Context, p []byte, off int64) error {
	if err := ctx.Err(); err != nil { // or the queued scans of an ended backup would all run
		return err
	}
	im.scanned += int64(len(p))
	return im.readAt(ctx, p, off)
}

// close closes the image if it was opened.
func (im *backupImage) close(ctx context.Context) error {
	if im.image == nil {
		return nil
	}
	return im.image.Close(ctx)
}

func (im *backupImage) describe() api.BackupImage {
	out := api.BackupImage{Image: im.b.v.Name() + "/" + im.path, Export: im.path, Size: im.layout.Size(), Read: im.read.Load()}
	at := (&url.URL{Path: "/" + im.path}).EscapedPath()
	out.URI = "nbd+unix://" + at + "?socket=" + url.QueryEscape(im.b.socket)
	if im.b.address != "" {
		out.TLSURI = "nbds://" + im.b.address + at
	}
	for e := range im.layout.In(layout.Range{Len: im.layout.Size()}) {
		if !e.State.Zero() {
			out.Data += e.Len
		}
	}
	if im.b.request.Since == "" {
		return out
	}
	changed := im.changes.bytes()
	out.Changed, out.Bitmap = &changed, nbd.DirtyBitmap+im.b.request.Since
	return out
}

// export returns the image whose path is name. The only image of a backup is also the default
// export.
func (b *activeBackup) export(_ context.Context, name string, _ nbd.Peer) (nbd.Export, error) {
	for _, im := range b.images {
		if im.path == name || name == "" && len(b.images) == 1 {
			return &backupExport{im}, nil
		}
	}
	return nil, fmt.Errorf("backup %s has no image %q: %w", b.record.ID, name, unix.ENOENT)
}

// exportNames returns the paths of the images.
func (b *activeBackup) exportNames(context.Context, nbd.Peer) (names []string) {
	for _, im := range b.images {
		names = append(names, im.path)
	}
	return names
}

// backupExport serves a backupImage as a read-only NBD export.
type backupExport struct{ *backupImage }

var (
	_ nbd.Export       = (*backupExport)(nil)
	_ nbd.BitmapExport = (*backupExport)(nil)
)

// Size implements nbd.Export.
func (x *backupExport) Size() int64 { return x.layout.Size() }

// Info implements nbd.Export.
func (x *backupExport) Info() nbd.Info {
	return nbd.Info{ReadOnly: true, Block: layout.Sector, Preferred: uint32(os.Getpagesize()),
		Description: x.path + " in backup " + x.b.record.ID}
}

// Read implements nbd.Export.
func (x *backupExport) Read(ctx context.Context, p []byte, off int64) error {
	if err := x.b.pacer.Wait(ctx, int64(len(p))); err != nil {
		return err
	}
	err := x.readAt(ctx, p, off)
	if err == nil {
		x.read.Add(int64(len(p)))
	}
	return err
}

// errReadOnly refuses changes to a backup. The NBD server normally refuses them first.
var errReadOnly = fmt.Errorf("a backup is read-only: %w", unix.EPERM)

// Write implements nbd.Export.
func (x *backupExport) Write(context.Context, []byte, int64, bool) error { return errReadOnly }

// Flush implements nbd.Export.
func (x *backupExport) Flush(context.Context) error { return nil }

// Trim implements nbd.Export.
func (x *backupExport) Trim(context.Context, int64, int64) error { return errReadOnly }

// WriteZeroes implements nbd.Export.
func (x *backupExport) WriteZeroes(context.Context, int64, int64, nbd.ZeroOptions) error {
	return errReadOnly
}

// Status implements nbd.Export.
func (x *backupExport) Status(_ context.Context, off, n int64, each func(nbd.Extent) bool) error {
	for e := range x.layout.In(layout.Range{Off: off, Len: n}) {
		if !each(nbd.Extent{Len: e.Len, Hole: !e.State.Allocated(), Zero: e.State.Zero()}) {
			return nil
		}
	}
	return nil
}

// Bitmaps implements nbd.Marked.
func (x *backupExport) Bitmaps() []string {
	if x.b.request.Since == "" {
		return nil
	}
	return []string{x.b.request.Since}
}

// Marks implements nbd.Marked.
func (x *backupExport) Marks(ctx context.Context, bitmap string, off, n int64, each func(nbd.Mark) bool) error {
	if bitmap != x.b.request.Since {
		return fmt.Errorf("bitmap %q: %w", bitmap, unix.ENOENT)
	}
	x.scanMu.Lock()
	defer x.scanMu.Unlock()
	x.scanned = 0
	err := x.changes.marks(ctx, off, n, each)
	return cmp.Or(err, x.b.pacer.Wait(ctx, x.scanned))
}

// Close implements nbd.Export.
func (x *backupExport) Close() error { return nil }
