package transfer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"lunar/appliance/node/volumes"
	"lunar/datapath/layout"
	"lunar/datapath/volume"
	"lunar/datapath/wire/nbd"
	"lunar/internal/clock"
)

// transferExport serves a transfer's image over NBD, through the same data path as initiators' I/O.
type transferExport struct {
	t        *imageTransfer
	image    *volume.Image
	readOnly bool
}

var _ nbd.Export = (*transferExport)(nil)

// Size implements nbd.Export.
func (x *transferExport) Size() int64 { return x.image.Size() }

// Info implements nbd.Export.
func (x *transferExport) Info() nbd.Info {
	return nbd.Info{ReadOnly: x.readOnly, Block: uint32(x.image.BlockSize()), Description: x.t.request.Image}
}

// bufferPause is the delay between retries while all of the engine's buffers are in use.
const bufferPause = 2 * time.Millisecond

// RetryUntilBuffer repeats move while it fails for lack of a buffer, or until ctx ends. The data of images goes
// through WithBuffer instead.
func RetryUntilBuffer(ctx context.Context, move func() error) error {
	for {
		err := move()
		if !errors.Is(err, unix.EAGAIN) {
			return err
		}
		if clock.Sleep(ctx, bufferPause) != nil {
			return ctx.Err()
		}
	}
}

// WithBuffer calls move, which reads or writes n bytes of an image of v, within the buffer pool's share for imports,
// exports, backups and replicas. move must not wait for another call of WithBuffer.
func (svc *Service) WithBuffer(ctx context.Context, v *volumes.Volume, n int, move func() (int, error)) error {
	release, err := svc.buffers.acquire(ctx, v, n)
	if err != nil {
		return err
	}
	defer release()
	return RetryUntilBuffer(ctx, func() error {
		_, err := move()
		return err
	})
}

func (x *transferExport) withBuffer(ctx context.Context, n int, move func() (int, error)) error {
	return x.t.svc.WithBuffer(ctx, x.t.v, n, move)
}

// Read implements nbd.Export.
func (x *transferExport) Read(ctx context.Context, p []byte, off int64) error {
	err := x.withBuffer(ctx, len(p), func() (int, error) { return x.image.ReadAt(p, off) })
	if x.readOnly && err == nil {
		x.t.job.Reached(off + int64(len(p)))
	}
	return err
}

// Write implements nbd.Export.
func (x *transferExport) Write(ctx context.Context, p []byte, off int64, fua bool) error {
	err := x.t.spend(ctx, int64(len(p)), func() error {
		return x.withBuffer(ctx, len(p), func() (int, error) { return x.image.WriteAt(p, off) })
	})
	if err != nil {
		return err
	}
	x.t.written.add(off, int64(len(p)))
	x.t.job.Reached(off + int64(len(p)))
	if fua {
		return x.image.Sync()
	}
	return nil
}

// Flush implements nbd.Export.
func (x *transferExport) Flush(context.Context) error { return x.image.Sync() }

// Trim implements nbd.Export. A thick image keeps its blocks.
func (x *transferExport) Trim(ctx context.Context, off, n int64) error {
	return x.WriteZeroes(ctx, off, n, nbd.ZeroOptions{NoHole: x.t.request.Thick})
}

// transferZeroes is the source for zeroing a thick image. It must not be modified.
var transferZeroes [1 << 20]byte

// WriteZeroes implements nbd.Export.
func (x *transferExport) WriteZeroes(ctx context.Context, off, n int64, o nbd.ZeroOptions) error {
	x.t.job.Reached(off + n)
	if !o.NoHole && !x.t.request.Thick {
		return x.image.Discard(off, n)
	}
	if o.Fast {
		return fmt.Errorf("fast zeroing requires punching a hole: %w", unix.EOPNOTSUPP)
	}
	for n > 0 {
		k := min(n, int64(len(transferZeroes)))
		if err := errors.Join(ctx.Err(), x.Write(ctx, transferZeroes[:k], off, false)); err != nil {
			return err
		}
		off, n = off+k, n-k
	}
	return nil
}

// Status implements nbd.Export.
func (x *transferExport) Status(ctx context.Context, off, n int64, each func(nbd.Extent) bool) error {
	for end := min(off+n, x.image.Size()); off < end; {
		l := x.image.Layout()
		if l == nil {
			return fmt.Errorf("image %s: %w", x.t.request.Image, unix.EIO)
		}
		e, _ := l.At(off)
		next := nbd.Extent{Len: e.End() - off, Hole: !e.State.Allocated(), Zero: e.State.Zero()}
		if e.State == layout.Withheld { // as is a large image that has just been opened
			mapped, length := x.image.MappedAt(off)
			next = nbd.Extent{Len: length, Hole: !mapped, Zero: !mapped}
		}
		if next.Len = min(next.Len, end-off); !each(next) {
			return nil
		}
		if off += next.Len; ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}

// Close implements nbd.Export.
func (x *transferExport) Close() error { return nil }

// writeBitmap records which chunks of an image were written, so that preallocated space can be
// freed. The zero value is ready to use.
type writeBitmap struct {
	mu    sync.Mutex // guards pages
	pages map[int64]*[chunksPerPage / 64]uint64
}

const (
	bitmapChunk   = 64 << 10
	chunksPerPage = 16 << 10 // a page covers 1 GiB of the image
)

func (w *writeBitmap) add(off, n int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pages == nil {
		w.pages = map[int64]*[chunksPerPage / 64]uint64{}
	}
	for u := off / bitmapChunk; u*bitmapChunk < off+n; u++ {
		page := w.pages[u/chunksPerPage]
		if page == nil {
			page = new([chunksPerPage / 64]uint64)
			w.pages[u/chunksPerPage] = page
		}
		page[u%chunksPerPage/64] |= 1 << (u % 64)
	}
}

func (w *writeBitmap) has(u int64) bool {
	page := w.pages[u/chunksPerPage]
	return page != nil && page[u%chunksPerPage/64]&(1<<(u%64)) != 0
}

// unwritten returns the whole chunks within r that were not written.
func (w *writeBitmap) unwritten(r layout.Range) (out []layout.Range) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for u := (r.Off + bitmapChunk - 1) / bitmapChunk; (u+1)*bitmapChunk <= r.End(); u++ {
		if !w.has(u) {
			out = layout.AppendRange(out, layout.Range{Off: u * bitmapChunk, Len: bitmapChunk})
		}
	}
	return out
}

// maxDiscards bounds the discards in flight. The volume batches those that are queued.
const maxDiscards = 256

// makeSparse frees the space that was preallocated but never written, so that the source's holes
// are preserved.
func (t *imageTransfer) makeSparse() error {
	l := t.image.Layout()
	if t.request.Thick || l == nil {
		return nil
	}
	var ahead []layout.Range
	for e := range l.In(layout.Range{Len: t.image.Size()}) {
		if e.State.Allocated() && !(t.cloned && e.State == layout.Shared) {
			ahead = append(ahead, t.written.unwritten(layout.Range{Off: e.FileOff, Len: e.Len})...)
		}
	}
	var discards errgroup.Group
	discards.SetLimit(maxDiscards)
	for _, r := range ahead {
		discards.Go(func() error { return t.image.Discard(r.Off, r.Len) })
	}
	return discards.Wait()
}
