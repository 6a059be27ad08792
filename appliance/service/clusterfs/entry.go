package clusterfs

import (
	"context"
	"encoding/binary"
	"hash/fnv"
	"path"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// permissions are the bits of a mode that chmod(2) sets.
const permissions = 0o7777

// inode returns an inode number that is stable across nodes and restarts. ID 0 is the volume's
// root.
func inode(volume string, id uint64) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(volume))
	_, _ = h.Write(binary.LittleEndian.AppendUint64([]byte{0}, id))
	n := h.Sum64()
	if n <= 1 || n == ^uint64(0) { // reserved for the root and for go-fuse
		n = 2
	}
	return n
}

// entryNode holds what images, folders and links have in common.
type entryNode struct {
	fs.Inode
	entryID
}

// entryID identifies an entry across renames.
type entryID struct {
	ns     *Namespace
	volume string
	id     uint64 // File.ID; 0 for a volume's root
}

// maxPathDepth bounds a path. Renames on other nodes can create a cycle in the cached tree.
const maxPathDepth = 2048

// location returns where the kernel last looked the entry up.
func (n *entryNode) location() (volumePath, syscall.Errno) {
	var parts []string
	for at := n.EmbeddedInode(); len(parts) < maxPathDepth; {
		name, parent := at.Parent()
		if parent == nil {
			break
		}
		if parent.IsRoot() {
			slices.Reverse(parts)
			return volumePath{n.volume, path.Join(parts...)}, 0
		}
		parts, at = append(parts, name), parent
	}
	return volumePath{}, syscall.ESTALE
}

// locationOf returns the location of the open image h, or else of the entry.
func (n *entryNode) locationOf(h fs.FileHandle) (volumePath, syscall.Errno) {
	if open, ok := h.(*fileHandle); ok {
		return open.file.volumePath, 0
	}
	return n.location()
}

// stat describes the entry. If it was removed or replaced, ESTALE makes the kernel repeat the
// lookup.
func (n *entryNode) stat(ctx context.Context, h fs.FileHandle) (File, syscall.Errno) {
	p, bad := n.locationOf(h)
	if bad != 0 {
		return File{}, bad
	}
	f, err := n.ns.tree.Stat(ctx, p.volume, p.path)
	if errno(err) == syscall.ENOENT || err == nil && n.id != 0 && f.ID != n.id {
		return File{}, syscall.ESTALE
	}
	return f, n.ns.loggedErrno("get attributes of", p, err)
}

// statVolumeRoot fills in p's attributes. An unreachable volume still appears as a folder.
func (n *entryNode) statVolumeRoot(ctx context.Context, p volumePath, a *fuse.Attr) {
	f, err := n.ns.tree.Stat(ctx, p.volume, p.path)
	if err != nil {
		folderAttr(a)
		return
	}
	f.fill(a)
}

// fill converts f to FUSE attributes.
func (f *File) fill(a *fuse.Attr) {
	a.Mode, a.Nlink, a.Blksize = f.Mode, max(1, f.Links), 4096
	if f.Mode&syscall.S_IFMT == syscall.S_IFREG {
		a.Blksize = MaxIO // cp and others size their writes by it, and each write that extends a file costs a commit
	}
	a.Uid, a.Gid = f.UID, f.GID
	a.Size, a.Blocks = uint64(f.Size), uint64(f.Used+sector-1)/sector
	a.SetTimes(&f.Accessed, &f.Modified, &f.Changed)
}

// Getattr implements fs.NodeGetattrer.
func (n *entryNode) Getattr(ctx context.Context, h fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	if n.id == 0 {
		n.statVolumeRoot(ctx, volumePath{n.volume, ""}, &out.Attr)
		return 0
	}
	f, bad := n.stat(ctx, h)
	f.fill(&out.Attr)
	return bad
}

// Setattr implements fs.NodeSetattrer.
func (n *entryNode) Setattr(ctx context.Context, h fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	p, bad := n.locationOf(h)
	if bad != 0 {
		return bad
	}
	if size, ok := in.GetSize(); ok {
		if size > 1<<62 {
			return syscall.EFBIG
		}
		if open, ok := h.(*fileHandle); ok && open.lockLost.Load() {
			return n.ns.loggedErrno("resize", p, errLockLost)
		}
		if err := n.ns.images.resize(ctx, p, int64(size)); err != nil {
			return n.ns.loggedErrno("resize", p, err)
		}
	}
	if c := changeOf(in); c != (Change{}) {
		if c.Modified != nil {
			n.ns.images.keepModTime(p)
		}
		if err := n.ns.tree.Change(ctx, p.volume, p.path, n.id, c); err != nil {
			return n.ns.loggedErrno("change attributes of", p, err)
		}
	}
	return n.Getattr(ctx, h, out)
}

// changeOf returns the requested changes other than the size. The kernel has checked permissions.
func changeOf(in *fuse.SetAttrIn) (c Change) {
	if mode, ok := in.GetMode(); ok {
		mode &= permissions
		c.Mode = &mode
	}
	if uid, ok := in.GetUID(); ok {
		c.UID = &uid
	}
	if gid, ok := in.GetGID(); ok {
		c.GID = &gid
	}
	c.Accessed, c.Modified = optionalTime(in.GetATime()), optionalTime(in.GetMTime())
	return c
}

func optionalTime(t time.Time, ok bool) *time.Time {
	if !ok {
		return nil
	}
	return &t
}

// Statfs implements fs.NodeStatfser.
func (n *entryNode) Statfs(ctx context.Context, out *fuse.StatfsOut) syscall.Errno {
	space, err := n.ns.tree.Space(ctx, n.volume)
	if err != nil {
		return n.ns.loggedErrno("statfs", volumePath{n.volume, ""}, err)
	}
	const block = 4096
	out.Bsize, out.Frsize, out.NameLen = block, block, maxName
	out.Blocks, out.Bfree, out.Bavail = uint64(space.Size/block), uint64(space.Free/block), uint64(space.Free/block)
	return 0
}
