package maintenance

import (
	"context"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// maxFileRanges bounds the memory in which VisitUsers notes what files have. Beyond it, some metadata is left out.
const maxFileRanges = 1 << 20

// User is what a range of the device belongs to. The zero value stands for the file system's metadata.
type User struct {
	Image    string
	Snapshot string // of Image
	File     string // describes a file that is neither
}

// Use is a range of the device that holds data.
type Use struct {
	User
	Device layout.Range
	Offset int64 // of Device in the user's file; for metadata, on the device
}

// VisitUsers calls visit for each user of the given ranges of the device. Free space, preallocated blocks and deleted
// files have none, and a shared block has several. It reads the extents of all files, while they may change.
//
// The disk may have bad sectors, so a file that cannot be read is skipped. Its blocks then count as metadata, like all
// allocated blocks that no file lists.
func (svc *Service) VisitUsers(ctx context.Context, ranges layout.Ranges, visit func(Use)) (err error) {
	if err := svc.term.Enter(); err != nil {
		return err
	}
	defer svc.term.Exit(&err)
	var free layout.Ranges
	for _, r := range ranges {
		part, _ := svc.fs.FreeSpace(r) // after an error, all of r counts as allocated
		free = append(free, part...)
	}
	if ranges = ranges.Subtract(free); len(ranges) == 0 {
		return svc.term.CheckActive(ctx)
	}
	inFiles := layout.RangeSet{Limit: maxFileRanges}
	for _, f := range svc.listUsers(ctx) {
		_ = svc.visitFile(ctx, f.path, func(e layout.Extent) {
			for _, r := range ranges[ranges.IndexAfter(e.DevOff):] {
				if r = r.Intersect(layout.Range{Off: e.DevOff, Len: e.Len}); r.Len <= 0 || e.State == layout.Withheld {
					break
				}
				inFiles.Add(r)
				if e.State != layout.Unwritten && path.Dir(f.path) != filesystem.TrashFolder {
					visit(Use{f.User, r, e.FileOff + r.Off - e.DevOff})
				}
			}
		})
		if err := svc.term.CheckActive(ctx); err != nil {
			return err
		}
	}
	if err := svc.term.CheckActive(ctx); err != nil { // the list may be incomplete
		return err
	}
	for _, r := range ranges.Subtract(inFiles.Take()) {
		visit(Use{Device: r, Offset: r.Off})
	}
	return nil
}

type userFile struct {
	User
	path string
}

// listUsers returns each file of the volume once. An image that has hidden links too is listed by its own name.
func (svc *Service) listUsers(ctx context.Context) (files []userFile) {
	listed := map[protocol.ImageID]bool{}
	chains := map[string]string{} // the image of each chain's folder
	for _, folder := range []string{".", filesystem.LostAndFound, filesystem.HiddenFolder} {
		found, _ := svc.fs.WalkReadable(folder, ctx.Done())
		for _, st := range found {
			if listed[st.ID] || st.Used == 0 {
				continue
			}
			listed[st.ID] = true
			user := User{Image: st.Path}
			if folder == filesystem.HiddenFolder {
				user = hiddenUser(st.Path, chains[path.Dir(st.Path)])
			} else {
				chains[path.Dir(chain.BasePath(st.ID))] = st.Path
			}
			files = append(files, userFile{user, st.Path})
		}
	}
	return files
}

// hiddenUser describes a file in the hidden folder. chainOf is the image in whose chain it lies, if that is known.
func hiddenUser(p, chainOf string) User {
	if chainOf != "" {
		return User{File: "the snapshots of image " + chainOf}
	}
	if rest, ok := strings.CutPrefix(p, catalog.SnapshotFolder+"/"); ok {
		name, image, _ := strings.Cut(rest, "/")
		return User{Image: image, Snapshot: name}
	}
	if shown := catalog.DisplayPath(p); shown != p {
		return User{File: shown}
	}
	return User{File: "the file " + p}
}

// visitFile visits all extents of a file, including those beyond its end.
func (svc *Service) visitFile(ctx context.Context, p string, visit func(layout.Extent)) error {
	f, err := svc.fs.Open(p, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if err := svc.maps.Load(ctx, f); err != nil {
		return err
	}
	return svc.vol.VisitExtents(ctx, f, layout.MaxSize, visit)
}
