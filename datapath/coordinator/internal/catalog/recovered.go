package catalog

import (
	"errors"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// DescribeRecovered describes a file in lost+found, and reports whether it may be an image that has no other name.
func (tr *Tree) DescribeRecovered(
	p string, hasChain func(protocol.ImageID) bool,
) (r protocol.RecoveredImage, isImage bool, err error) {
	f, err := tr.fs.OpenEntry(p)
	if err != nil {
		return r, false, err
	}
	defer func() { _ = f.Close() }()
	entry, err := filesystem.DescribeAt(f, "", p)
	if err != nil || entry.Mode&unix.S_IFMT != unix.S_IFREG {
		return r, false, err
	}
	r.Stat = protocol.Stat{Path: p, ID: entry.ID, Size: entry.Size, Used: entry.Used, ModTime: entry.Modified / 1e9}
	if r.Origin, err = filesystem.Origin(f); err != nil {
		return r, false, err
	}
	if internal, err := tr.isInternal(f, &entry, r.Origin); internal || err != nil {
		return r, false, err
	}
	if hasChain(entry.ID) {
		entry.Links--
	}
	// A file in a recovered folder has kept its name. If that differs from its origin's, the origin is outdated.
	outdated := path.Dir(p) != filesystem.LostAndFound && path.Base(p) != path.Base(r.Origin)
	if entry.Links > 1 && (tr.IDAt(r.Origin) == entry.ID || outdated && chain.IsBaseName(path.Base(p))) {
		return r, false, nil
	}
	if outdated || filesystem.CheckPath(r.Origin) != nil {
		r.Origin = ""
	}
	buf := make([]byte, maxDiskAttribute)
	n, err := filesystem.GetXattr(f, DiskAttribute, buf)
	if err == nil {
		r.Disk = string(buf[:n])
	}
	return r, true, unlessUnset(err)
}

const maxDiskAttribute = 256

// isInternal reports whether a file is a part of a chain, a snapshot that lacks blocks, or half made or half removed.
func (tr *Tree) isInternal(f *os.File, entry *protocol.File, origin string) (bool, error) {
	if strings.HasPrefix(origin, chain.Folder+"/") || strings.HasPrefix(origin, StagingFolder+"/") {
		return true, nil
	}
	buf := make([]byte, filesystem.MaxXattr)
	n, err := filesystem.ListXattrs(f, buf)
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return false, err
	}
	names := strings.Split(string(buf[:max(n, 0)]), "\x00")
	switch {
	case slices.Contains(names, incompleteAttribute) || slices.ContainsFunc(names, chain.IsStubAttribute):
		return true, nil
	case origin != "" || slices.Contains(names, KeyAttribute) || slices.Contains(names, DiskAttribute):
		return false, nil
	}
	// Release 0.8 gives layers and markers no attribute, and a repair may take those of a stub. Markers and stubs have
	// no data.
	return tr.fs.Type() == filesystem.XFS && (entry.Used == 0 || chain.IsLayerSize(entry.Size, tr.fs.BlockSize())), nil
}

// PutBack durably renames the recovered image id to a path that is free. The snapshots at home follow it, unless
// another image is there. If home is to, the image becomes the owner of the snapshots at that path.
func (tr *Tree) PutBack(id protocol.ImageID, from, home, to string) error {
	source, err := tr.sourceFolder(protocol.Meta{Image: id}, from)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()
	if tr.IDAt(to) != 0 {
		return unix.EEXIST
	}
	if err := tr.makeFolderLike(path.Dir(to), path.Dir(from)); err != nil {
		return err
	}
	rename := func() error { return tr.fs.WithReserve(func() error { return tr.fs.RenameNew(from, to) }) }
	if home == to {
		return rename()
	}
	ss := tr.snapshots
	if err := ss.FinishRename(); err != nil {
		return err
	}
	r := &renameIntent{From: home, To: to, ID: id}
	if tr.IDAt(home) != 0 { // the snapshots there are another image's
		r.Orphan, err = ss.filesAt(to)
	} else {
		err = ss.planSnapshots(r)
	}
	if err != nil {
		return err
	}
	return ss.carryOut(r, rename)
}

// makeFolderLike makes a missing folder and its parents. They get the owners and permissions of the recovered folder
// like and its parents, so that the same users reach their files.
func (tr *Tree) makeFolderLike(dir, like string) error {
	if dir == "." || like == filesystem.LostAndFound || tr.IDAt(dir) != 0 {
		return nil
	}
	if err := tr.makeFolderLike(path.Dir(dir), path.Dir(like)); err != nil {
		return err
	}
	model, _, err := LookUp(tr.fs, protocol.Meta{}, like)
	if err != nil {
		return err
	}
	if err := tr.fs.WithReserve(func() error { return tr.fs.MkdirAll(dir) }); err != nil {
		return err
	}
	folder, err := tr.fs.OpenDir(dir)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	return filesystem.SetOwnerAndMode(folder, protocol.NewFile{Mode: model.Mode, UID: model.UID, GID: model.GID})
}

// OwnedPathsAt returns the paths of the snapshots' files at or below p that are no orphans.
func (ss *SnapshotStore) OwnedPathsAt(p string) ([]string, error) {
	if err := ss.FinishRename(); err != nil {
		return nil, err
	}
	files, err := ss.filesAt(p)
	if err != nil {
		return nil, err
	}
	return ss.ownedPaths(files)
}

func (ss *SnapshotStore) ownedPaths(files []snapshotFile) (paths []string, err error) {
	files, err = ss.withoutOrphans(files)
	for _, s := range files {
		paths = append(paths, s.Path)
	}
	return paths, err
}

// checkNotAwaited refuses to take files from the recovered image whose snapshots they are, unless that image is except.
func (ss *SnapshotStore) checkNotAwaited(files []snapshotFile, except protocol.ImageID) error {
	paths, err := ss.ownedPaths(files)
	if err != nil || len(paths) == 0 || ss.CheckNotAwaited == nil {
		return err
	}
	return ss.CheckNotAwaited(paths, except)
}
