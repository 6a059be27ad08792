package transfer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"slices"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/transfer/diskfile"
)

const (
	stagingChunk      = 1 << 20  // bytes of one write; each file begins at a multiple
	stagingCheckEvery = 16       // chunks with data between two looks at the free space
	maxStagingSize    = 15 << 40 // below the largest file of ext4
)

// StagingArea keeps files in a temporary image, for formats that cannot be read as a stream. It never
// occupies more than its volume has left. It implements diskfile.Folder.
type StagingArea struct {
	t    *imageTransfer
	ctx  context.Context //nolint:containedctx // of the reads: io.ReaderAt has none
	size int64           // of the files that were announced

	mu     sync.Mutex // guards what follows
	files  map[string]diskfile.File
	end    int64 // of the last file in the image
	chunks int   // that had data
}

// Stage calls use with an area on the volume of a new image, and deletes the area afterwards. size is
// that of the files which will be stored before any is unpacked. Like the image of an import, the area
// is swept away if the node dies.
func (svc *Service) Stage(ctx context.Context, image string, size int64, use func(*StagingArea) error) error {
	volume, _, err := api.SplitImage(image)
	if err != nil {
		return err
	}
	var room int64
	err = svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		space, err := att.IO.Space(ctx)
		if err == nil && size > space.Free/2 {
			return noStagingRoom(volume, size, space.Free)
		}
		room = min(size+space.Size, maxStagingSize)
		return err
	})
	if err != nil {
		return operation.APIError(err)
	}
	return svc.Transfer(ctx, api.Transfer{Image: image, Size: room}, func(p api.TransferPoint) error {
		t, err := svc.registry.find(p.ID)
		if err != nil {
			return err
		}
		svc.deps.Jobs.SetTotal(t.job, size)
		err = use(&StagingArea{t: t, ctx: ctx, size: size, files: map[string]diskfile.File{}})
		if dropped := svc.DropTransfer(ctx, p.ID); dropped != nil && api.CodeOf(dropped) != api.NotFound {
			svc.deps.Log.Warn("cannot delete an upload's files; the next cleanup will retry",
				"image", image, "error", dropped)
		}
		return operation.APIError(err)
	})
}

func noStagingRoom(volume string, size, free int64) error {
	return api.Errorf(api.Full, "the upload needs %s or more until it is converted, but may use only half of the "+
		"%s that volume %s has left", api.FormatSize(size), api.FormatSize(free), volume).
		WithHint("free some space, or run `lunarctl image import FILE VOLUME/PATH` on the machine that has the " +
			"file; nothing was imported")
}

// Free returns the bytes that the volume has left.
func (a *StagingArea) Free(ctx context.Context) (free int64, err error) {
	err = a.t.withAttachment(func(att *volumes.Attachment) error {
		space, err := att.IO.Space(ctx)
		free = space.Free
		return err
	})
	return free, err
}

// Add stores a file that Open finds.
func (a *StagingArea) Add(ctx context.Context, name string, r io.Reader) error {
	file, err := a.Store(ctx, name, r)
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.files[name] = file
	return nil
}

// Open implements diskfile.Folder.
func (a *StagingArea) Open(name string) (diskfile.File, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if file, ok := a.files[name]; ok {
		return file, nil
	}
	return diskfile.File{}, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

// Names implements diskfile.Folder.
func (a *StagingArea) Names() ([]string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Keys(a.files)), nil
}

// Store implements diskfile.Folder. Zeroes take no space.
func (a *StagingArea) Store(ctx context.Context, name string, r io.Reader) (diskfile.File, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	start, size, chunk := a.end, int64(0), make([]byte, stagingChunk)
	for {
		n, err := fillChunk(r, chunk)
		if err != nil && err != io.EOF { //nolint:errorlint // a wrapped one is a failure
			return diskfile.File{}, err
		}
		if n > 0 && a.end+stagingChunk > a.t.point.Size {
			return diskfile.File{}, api.Errorf(api.Full, "%s unpacks to more than volume %s holds", name, a.t.v.Name()).
				WithHint("nothing was imported")
		}
		if n > 0 {
			if err := a.appendChunk(ctx, chunk, n); err != nil {
				return diskfile.File{}, err
			}
		}
		if size += int64(n); err != nil {
			return diskfile.File{ReaderAt: io.NewSectionReader(stagedBytes{a}, start, size), Size: size}, nil
		}
	}
}

// fillChunk is io.ReadFull, but keeps r's own io.ErrUnexpectedEOF apart from its end.
func fillChunk(r io.Reader, p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var more int
		more, err = r.Read(p[n:])
		n += more
	}
	return n, err
}

// appendChunk writes the first n bytes of a chunk. The caller holds mu.
func (a *StagingArea) appendChunk(ctx context.Context, chunk []byte, n int) error {
	off := a.end
	a.end += stagingChunk
	a.t.job.SetDone(min(a.end, a.size))
	if bytes.Equal(chunk[:n], transferZeroes[:n]) {
		return ctx.Err()
	}
	if a.chunks++; a.chunks%stagingCheckEvery == 0 {
		if err := a.checkRoom(ctx); err != nil {
			return err
		}
	}
	clear(chunk[n:])
	chunk = chunk[:roundUp(int64(n), stagingBlock)]
	return errors.Join(ctx.Err(), a.t.export.withBuffer(ctx, len(chunk), func() (int, error) {
		return a.t.export.image.WriteAt(chunk, off)
	}))
}

// checkRoom keeps the area from filling the volume, which would stall the hosts of thin images.
func (a *StagingArea) checkRoom(ctx context.Context) error {
	return a.t.withAttachment(func(att *volumes.Attachment) error {
		area, err := att.IO.Stat(ctx, a.t.workPath)
		if err != nil {
			return err
		}
		space, err := att.IO.Space(ctx)
		if err == nil && area.Used > space.Free {
			return noStagingRoom(a.t.v.Name(), area.Used, area.Used+space.Free)
		}
		return err
	})
}

// stagingBlock is a multiple of every disk's sector size.
const stagingBlock = 4096

// stagedBytes reads an area at any offset.
type stagedBytes struct{ *StagingArea }

// ReadAt implements io.ReaderAt.
func (s stagedBytes) ReadAt(p []byte, off int64) (int, error) {
	from := off / stagingBlock * stagingBlock
	blocks := make([]byte, roundUp(off+int64(len(p)), stagingBlock)-from)
	if err := s.t.export.Read(s.ctx, blocks, from); err != nil {
		return 0, err
	}
	return copy(p, blocks[off-from:]), nil
}
