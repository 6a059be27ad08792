package measure

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// scanWindow is how many extents a spaceScan reads before it counts their blocks.
const scanWindow = 1 << 16

// maxSearches is how often in a row a spaceScan looks for a file that is not at its path.
const maxSearches = 4

// spaceScan counts the blocks that snapshots have and no image has. It reads all files side by side, and counts one
// window of file offsets at a time, so its memory does not grow with the extents.
//
// Snapshots and clones share a block at the same offset, so all owners of a block meet in one window. Only an
// offloaded copy shares a block at another offset. If that is in another window, the block counts once in each.
type spaceScan struct {
	meter  *Meter
	page   int                     // most extents that are read from a file at once
	window int                     // see scanWindow
	spend  func(extents int) error // is called after each page
	budget *extentBudget           // must admit each file; nil: the scan waits for large extent maps

	groups  []string
	queue   []*scannedFile // those with unread extents, by descending offset
	pending []ownedExtent  // read, but not counted: a window, and at most a page of each file
	held    HeldSpace
}

// scannedFile is an image, or an image of a snapshot. It is open only while a page is read, so that it can be deleted
// and the kernel can drop its extent map.
type scannedFile struct {
	protocol.Snapshot       // an image has no Name
	group             int32 // an index of spaceScan.groups; for an image, their number
	read              int64 // the offset of the next page
	exclusive         int64
}

type ownedExtent struct {
	layout.Extent
	group int32
}

func (scan *spaceScan) run(ctx context.Context, groups map[string][]protocol.Snapshot) (HeldSpace, error) {
	scan.held = HeldSpace{Measured: time.Now(), Alone: map[string]int64{},
		groupOf: map[protocol.ImageID]string{}, exclusive: map[protocol.ImageID]int64{}}
	err := scan.listFiles(groups)
	if err == nil {
		err = scan.admitFiles()
	}
	if err == nil {
		err = scan.readFiles(ctx)
	}
	if err != nil {
		return HeldSpace{}, fmt.Errorf("measure snapshots: %w", err)
	}
	return scan.held, nil
}

func (scan *spaceScan) listFiles(groups map[string][]protocol.Snapshot) error {
	for name, group := range groups {
		for _, s := range group {
			scan.held.groupOf[s.ID] = name
			if !s.CopyBeforeWrite {
				scan.queue = append(scan.queue, &scannedFile{Snapshot: s, group: int32(len(scan.groups))})
			}
		}
		scan.groups = append(scan.groups, name)
	}
	plainFiles := len(scan.queue)
	hasPoints, err := scan.countPoints(groups)
	if err != nil || hasPoints && plainFiles == 0 { // only plain files are compared with the images
		return err
	}
	images, err := scan.listImages()
	for _, image := range images {
		scan.queue = append(scan.queue, &scannedFile{Snapshot: image, group: int32(len(scan.groups))})
	}
	return err
}

// listImages returns the readable images, as snapshots without a Name.
func (scan *spaceScan) listImages() (images []protocol.Snapshot, err error) {
	all, err := scan.meter.fs.Walk(".")
	for _, st := range all {
		if !st.Unreadable() {
			images = append(images, protocol.Snapshot{Path: st.Path, ID: st.ID, Size: st.Size})
		}
	}
	return images, err
}

// admitFiles checks all files against the budget before any extent is read.
func (scan *spaceScan) admitFiles() error {
	if scan.budget == nil {
		return nil
	}
	if len(scan.queue) > QuickFiles {
		return errOverBudget
	}
	for _, file := range scan.queue {
		err := scan.withOpen(file, func(f *os.File) error { return scan.budget.admit(scan.meter.fs, f) })
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// withOpen follows a file that has been renamed or reverted. It returns fs.ErrNotExist if the file has been deleted.
func (scan *spaceScan) withOpen(file *scannedFile, use func(*os.File) error) error {
	for range maxSearches {
		if err := scan.withOpenAtPath(file, use); !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTDIR) {
			return err
		}
		if err := scan.findAgain(file); err != nil {
			return err
		}
	}
	return fmt.Errorf("image %s: %w: it keeps being renamed or replaced", file.Path, filesystem.ErrInUse)
}

// findAgain looks for a file by its ID. Otherwise the scan of an image goes on in the file that has its path now.
func (scan *spaceScan) findAgain(file *scannedFile) (err error) {
	var now []protocol.Snapshot
	if file.Name != "" {
		now, err = scan.meter.vol.Snapshots.List(file.Name)
	} else if now, err = scan.listImages(); errors.Is(err, fs.ErrNotExist) {
		return nil // a folder has been renamed during the search, so the caller searches again
	}
	if err != nil {
		return err
	}
	i := slices.IndexFunc(now, func(s protocol.Snapshot) bool { return s.ID == file.ID })
	if i < 0 && file.Name == "" {
		i = slices.IndexFunc(now, func(s protocol.Snapshot) bool { return s.Path == file.Path })
	}
	if i < 0 {
		return fs.ErrNotExist
	}
	file.Path = now[i].Path
	file.ID = now[i].ID
	file.Size = max(now[i].Size, file.read)
	return nil
}

// withOpenAtPath returns fs.ErrNotExist if the file has been deleted, renamed or replaced.
func (scan *spaceScan) withOpenAtPath(file *scannedFile, use func(*os.File) error) (err error) {
	var f *os.File
	var st protocol.Stat
	if file.Name != "" {
		f, st, err = scan.meter.vol.Snapshots.OpenImage(file.Name, file.Path)
	} else if f, err = scan.meter.fs.Open(file.Path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0); err == nil {
		if st, err = filesystem.StatAt(int(f.Fd()), "", file.Path); err != nil {
			_ = f.Close()
		}
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if st.ID != file.ID {
		return fs.ErrNotExist
	}
	return use(f)
}

// readFiles always reads the file that is furthest behind.
func (scan *spaceScan) readFiles(ctx context.Context) error {
	page := max(1, min(scan.page, scan.window/max(1, len(scan.queue))))
	for kept := 0; len(scan.queue) > 0; {
		file := scan.queue[len(scan.queue)-1]
		if len(scan.pending) >= kept+scan.window {
			scan.countBefore(file.read)
			kept = len(scan.pending)
		}
		scan.queue = scan.queue[:len(scan.queue)-1]
		switch err := scan.withOpen(file, func(f *os.File) error { return scan.readPage(ctx, file, f, page) }); {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return err
		case file.read < file.Size:
			i, _ := slices.BinarySearchFunc(scan.queue, file.read, func(o *scannedFile, off int64) int {
				return cmp.Compare(off, o.read)
			})
			scan.queue = slices.Insert(scan.queue, i, file)
		case file.Name != "" && !file.Unfinished:
			scan.held.exclusive[file.ID] = file.exclusive
		}
	}
	scan.countBefore(layout.MaxSize)
	return nil
}

func (scan *spaceScan) readPage(ctx context.Context, file *scannedFile, f *os.File, limit int) error {
	// The map of an open image stays in memory, and its I/O would make it look cold at every page.
	if scan.budget == nil && (file.read == 0 || !scan.meter.host.IsOpen(file.ID)) {
		if err := scan.meter.maps.Load(ctx, f); err != nil {
			return err
		}
	}
	rest := layout.Range{Off: file.read, Len: file.Size - file.read}
	extents, front, err := scan.meter.vol.ReadExtents(ctx, f, rest, limit)
	if err != nil {
		return err
	}
	for i, e := range extents {
		extents[i] = e.Clip(file.read, layout.MaxSize) // a write may have joined it with its predecessor
		if e.State != layout.Withheld {
			scan.pending = append(scan.pending, ownedExtent{extents[i], file.group})
		}
	}
	file.exclusive += exclusiveIn(extents)
	file.read = front.End()
	return scan.spend(len(extents))
}

// countBefore counts and drops what is pending before an offset, up to which all files have been read.
func (scan *spaceScan) countBefore(end int64) {
	sets := make([]catalog.BlockSet, len(scan.groups)+1)
	kept := scan.pending[:0]
	for _, e := range scan.pending {
		if head := e.Clip(0, end); head.Len > 0 {
			sets[e.group].Add(layout.Range{Off: head.DevOff, Len: head.Len})
		}
		if tail := e.Clip(end, layout.MaxSize); tail.Len > 0 {
			kept = append(kept, ownedExtent{tail, e.group})
		}
	}
	scan.pending = kept
	total, alone := catalog.BytesBeyond(sets[len(scan.groups)], sets[:len(scan.groups)])
	scan.held.Total += total
	for i, name := range scan.groups {
		scan.held.Alone[name] += alone[i]
	}
}

// countPoints adds the space of the groups' points to the result, and reports whether there are any.
func (scan *spaceScan) countPoints(groups map[string][]protocol.Snapshot) (found bool, err error) {
	counted := map[protocol.ImageID]bool{}
	for name, group := range groups {
		scan.held.Alone[name] += 0 // a missing group would mean that it was not measured
		for _, s := range group {
			if !s.CopyBeforeWrite || counted[s.ID] {
				continue
			}
			found = true
			h, err := scan.meter.vol.Chains.Holding(s.ID)
			if err != nil {
				return found, err
			}
			for _, stub := range h.Stubs {
				counted[stub] = true
			}
			scan.held.Total += h.Bytes
			if !slices.ContainsFunc(h.Stubs, func(stub protocol.ImageID) bool { return scan.held.groupOf[stub] != name }) {
				scan.held.Alone[name] += h.Bytes
			}
		}
	}
	return found, nil
}
