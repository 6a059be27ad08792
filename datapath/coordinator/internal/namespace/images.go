package namespace

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/cleanup"
	"lunar/datapath/coordinator/internal/defrag"
	"lunar/datapath/coordinator/internal/departure"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/coordinator/internal/thick"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Host knows the open images.
type Host interface {
	IsOpen(id protocol.ImageID) bool
	// CheckUnused refuses an open image and a folder that contains one.
	CheckUnused(f *protocol.File) error
	// AddOpenStats completes s if the image is open.
	AddOpenStats(s *protocol.Stat)
	// CloneFile makes the empty target a clone of source, which may be open. It releases NamesMu meanwhile.
	CloneFile(ctx context.Context, source, target *os.File) error
}

// Namespace serves the calls on a volume's images and files. Its methods are safe for concurrent use.
type Namespace struct {
	vol          *mounted.Volume
	fs           *filesystem.Mount
	term         *term.Term
	maps         *extentmap.Reader
	sharing      *cleanup.Sharing
	departures   *departure.Table
	reserve      *thick.Reserve
	defragmenter *defrag.Defragmenter
	host         Host
	origins      originQueue
}

// New returns the Namespace of a volume. The caller calls StartOriginSweeps.
func New(
	vol *mounted.Volume, maps *extentmap.Reader, sharing *cleanup.Sharing, departures *departure.Table,
	reserve *thick.Reserve, defragmenter *defrag.Defragmenter, host Host,
) *Namespace {
	return &Namespace{vol: vol, fs: vol.FS, term: vol.Term, maps: maps, sharing: sharing, departures: departures,
		reserve: reserve, defragmenter: defragmenter, host: host, origins: originQueue{wake: make(chan struct{}, 1)}}
}

// CheckSizeLimits refuses a size that no image can have.
func CheckSizeLimits(size int64) error {
	const exbibyte = 1 << 60
	switch {
	case size < 0:
		return fmt.Errorf("%w: %d is negative", filesystem.ErrSize, size)
	case size > layout.MaxSize:
		return fmt.Errorf("%w: %d bytes are beyond the limit of %dEiB",
			filesystem.ErrSize, size, layout.MaxSize/exbibyte)
	}
	return nil
}

// Create makes an image, and the folders above it. It appears whole or not at all, also after a
// crash, and is durable on return.
func (ns *Namespace) Create(ctx context.Context, m protocol.Meta, p string, o protocol.CreateOptions) (err error) {
	if err := CheckSizeLimits(o.Size); err != nil {
		return catalog.Explain(p, "create", err)
	}
	if unit := max(512, int64(ns.vol.Dev.LogicalBlock)); o.Size%unit != 0 {
		return catalog.Explain(p, "create",
			fmt.Errorf("%w: %d: give a multiple of %d", filesystem.ErrSize, o.Size, unit))
	}
	if err := filesystem.CheckPath(p); err != nil {
		return err
	}
	if err := ns.term.EnterEpoch(m.Epoch); err != nil {
		return catalog.Explain(p, "create", err)
	}
	defer ns.term.Exit(&err)
	// The namespace is locked late: writing zeroes may take minutes, and the file has no name until
	// then.
	locked := false
	defer func() {
		if locked {
			ns.vol.NamesMu.Unlock()
		}
	}()
	shape := func(f *os.File) error {
		err := ns.reserve.CheckNewImage(ctx, o)
		if err == nil {
			err = ns.fs.Provision(f, o, func() error { return ns.term.CheckActive(ctx) })
		}
		ns.vol.NamesMu.Lock()
		locked = true
		if err != nil {
			return err
		}
		return ns.AwaitOrphans(ctx, p)
	}
	return catalog.Explain(p, "create", ns.vol.Once(m, func() error { return ns.vol.Tree.BuildImage(m, p, shape) }))
}

// Delete removes an image permanently. It returns ErrInUse while the image is open.
func (ns *Namespace) Delete(ctx context.Context, m protocol.Meta, p string) error {
	return ns.changeSource(ctx, m, p, "delete", func() error {
		if err := ns.AwaitRemovable(ctx, p); err != nil {
			return err
		}
		defer ns.sharing.Recheck(nil) // it may have shared blocks with an open image
		return ns.vol.Tree.Unlink(m, p)
	})
}

// Rename gives an image another path on the same volume. It returns ErrInUse while it is open,
// ErrExists when the new path is taken. It also puts a recovered image back.
func (ns *Namespace) Rename(ctx context.Context, m protocol.Meta, from, to string) error {
	if err := filesystem.CheckPath(to); err != nil {
		return err
	}
	return ns.changeSource(ctx, m, from, "rename to "+to, func() error {
		if filesystem.IsRecovered(from) {
			return ns.putBack(ctx, m, from, to)
		}
		if err := ns.departures.CheckNoTransit(from); err != nil {
			return err
		}
		if err := ns.awaitRenamable(ctx, from, to); err != nil {
			return err
		}
		return ns.Renamed(to, ns.vol.Tree.Rename(m, from, to))
	})
}

// Clone makes a new image that shares the blocks of another, as they are at this moment; the other
// may be open. ErrUnsupported where the file system cannot (ext4).
func (ns *Namespace) Clone(ctx context.Context, m protocol.Meta, from, to string) error {
	if err := filesystem.CheckPath(to); err != nil {
		return err
	}
	return ns.changeSource(ctx, m, from, "clone to "+to, func() error {
		if err := ns.departures.AwaitSeals(ctx, from); err != nil {
			return err
		}
		f, st, err := ns.OpenSettled(from)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if err := ns.maps.Require(ctx, f); err != nil {
			return err
		}
		begun := false
		err = ns.vol.Tree.BuildImage(m, to, func(target *os.File) error {
			cloned, err := ns.reserve.ForClone(from, to)
			if err != nil {
				return err
			}
			defer cloned()
			begun = true
			if err := ns.host.CloneFile(ctx, f, target); err != nil {
				return err
			}
			return ns.AwaitOrphans(ns.term.Ctx, to) //nolint:contextcheck // a clone goes on if its caller gives up
		})
		if err != nil && begun { // only now is the target deleted
			ns.sharing.RecheckFile(st.ID)
		}
		return err
	})
}

// List describes every image on the volume: each regular file, in the order of their paths.
func (ns *Namespace) List(_ context.Context) (_ []protocol.Stat, err error) {
	if err := ns.term.Enter(); err != nil {
		return nil, err
	}
	defer ns.term.Exit(&err)
	found, err := ns.fs.Walk(".")
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}
	hidden := ns.departures.FilesInTransit()
	found = slices.DeleteFunc(found, func(f protocol.Stat) bool { return slices.Contains(hidden, f.ID) })
	slices.SortFunc(found, func(a, b protocol.Stat) int { return strings.Compare(a.Path, b.Path) })
	for i := range found {
		ns.host.AddOpenStats(&found[i])
		ns.countListedExtents(&found[i])
	}
	return found, nil
}

// Stat describes one image.
func (ns *Namespace) Stat(_ context.Context, p string) (s protocol.Stat, err error) {
	err = ns.vol.WithNamesLocked(p, "show", func() error {
		f, st, err := ns.OpenSettled(p)
		if err != nil {
			return err
		}
		if s = st; s.Used == ns.fs.BlockSize() {
			if extents, err := filesystem.Extents(f, layout.Range{Len: s.Size}); err == nil && !slices.ContainsFunc(extents, isAllocated) {
				s.Used = 0 // ext4 counts the block of the extended attributes
			}
		}
		ns.host.AddOpenStats(&s)
		ns.vol.CountExtents(f, &s)
		return f.Close()
	})
	return s, err
}

func isAllocated(e layout.Extent) bool { return e.State != layout.Hole }

// countListedExtents is CountExtents for an entry of a list. It leaves closed images out, which may be very many.
func (ns *Namespace) countListedExtents(s *protocol.Stat) {
	if !ns.host.IsOpen(s.ID) {
		return
	}
	if f, st, err := ns.fs.OpenFile(s.Path, unix.O_RDONLY); err == nil {
		if st.ID == s.ID {
			ns.vol.CountExtents(f, s)
		}
		_ = f.Close()
	}
}
