package clusterfs

import (
	"context"
	"path"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// folderMode is the mode of the root and of an unreachable volume. maxName bounds a name, in bytes.
const (
	folderMode = 0o755
	maxName    = 255
)

// rootNode is the read-only root, with one folder per volume.
type rootNode struct {
	fs.Inode
	ns *Namespace
}

// Getattr implements fs.NodeGetattrer.
func (n *rootNode) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	folderAttr(&out.Attr)
	return 0
}

func folderAttr(a *fuse.Attr) { a.Mode, a.Nlink, a.Blksize = syscall.S_IFDIR|folderMode, 2, 4096 }

// Fsync implements fs.NodeFsyncer. Changes to names are already durable.
func (n *rootNode) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno { return 0 }

// Unlink implements fs.NodeUnlinker.
func (n *rootNode) Unlink(context.Context, string) syscall.Errno { return syscall.EPERM }

// Rmdir implements fs.NodeRmdirer.
func (n *rootNode) Rmdir(context.Context, string) syscall.Errno { return syscall.EPERM }

// Rename implements fs.NodeRenamer.
func (n *rootNode) Rename(context.Context, string, fs.InodeEmbedder, string, uint32) syscall.Errno {
	return syscall.EPERM
}

// Mkdir implements fs.NodeMkdirer.
func (n *rootNode) Mkdir(context.Context, string, uint32, *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	return nil, syscall.EPERM
}

// Symlink implements fs.NodeSymlinker.
func (n *rootNode) Symlink(context.Context, string, string, *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	return nil, syscall.EPERM
}

// Create implements fs.NodeCreater.
func (n *rootNode) Create(context.Context, string, uint32, uint32, *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	return nil, nil, 0, syscall.EPERM
}

// Lookup implements fs.NodeLookuper.
func (n *rootNode) Lookup(ctx context.Context, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	for _, v := range n.ns.tree.Volumes() {
		if v.Name == name {
			top := &folderNode{entryNode{entryID: entryID{ns: n.ns, volume: v.ID}}}
			top.statVolumeRoot(ctx, volumePath{v.ID, ""}, &out.Attr)
			return n.NewInode(ctx, top, fs.StableAttr{Mode: syscall.S_IFDIR, Ino: inode(v.ID, 0)}), 0
		}
	}
	return nil, syscall.ENOENT
}

// folderNode is a volume's root or a folder below it.
type folderNode struct{ entryNode }

func (n *folderNode) childPath(name string) (volumePath, syscall.Errno) {
	if len(name) > maxName {
		return volumePath{}, syscall.ENAMETOOLONG
	}
	p, bad := n.location()
	return volumePath{p.volume, path.Join(p.path, name)}, bad
}

// Fsync implements fs.NodeFsyncer. Changes to names are already durable.
func (n *folderNode) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno { return 0 }

// Lookup implements fs.NodeLookuper.
func (n *folderNode) Lookup(ctx context.Context, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	p, bad := n.childPath(name)
	if bad != 0 {
		return nil, bad
	}
	child, err := n.child(ctx, p, out)
	switch errno(err) {
	case 0:
		return child, 0
	case syscall.EINVAL: // nothing can have that path
		return nil, syscall.ENOENT
	}
	return nil, n.ns.loggedErrno("look up", p, err)
}

// child returns the inode of n's entry at p.
func (n *folderNode) child(ctx context.Context, p volumePath, out *fuse.EntryOut) (*fs.Inode, error) {
	f, err := n.ns.tree.Stat(ctx, p.volume, p.path)
	if err != nil {
		return nil, err
	}
	f.fill(&out.Attr)
	is := entryID{n.ns, n.volume, f.ID}
	var child fs.InodeEmbedder
	switch f.Mode & syscall.S_IFMT {
	case syscall.S_IFDIR:
		child = &folderNode{entryNode{entryID: is}}
	case syscall.S_IFLNK:
		child = &symlinkNode{entryNode{entryID: is}}
	case syscall.S_IFREG:
		child = &imageNode{entryNode{entryID: is}}
	default:
		child = &entryNode{entryID: is} // the kernel implements pipes and sockets
	}
	return n.NewInode(ctx, child, fs.StableAttr{Mode: f.Mode & syscall.S_IFMT, Ino: inode(n.volume, f.ID)}), nil
}

// createChild creates an entry that the calling user owns.
func (n *folderNode) createChild(ctx context.Context, name string, what NewFile, out *fuse.EntryOut) (volumePath, *fs.Inode, syscall.Errno) {
	p, bad := n.childPath(name)
	if bad != 0 {
		return p, nil, bad
	}
	if caller, ok := fuse.FromContext(ctx); ok {
		what.UID, what.GID = caller.Uid, caller.Gid
	}
	err := n.ns.tree.Make(ctx, p.volume, p.path, what)
	var child *fs.Inode
	if err == nil {
		child, err = n.child(ctx, p, out)
	}
	return p, child, n.ns.loggedErrno("create", p, err)
}

// Mkdir implements fs.NodeMkdirer.
func (n *folderNode) Mkdir(ctx context.Context, name string, mode uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	_, child, bad := n.createChild(ctx, name, NewFile{Mode: syscall.S_IFDIR | mode&permissions}, out)
	return child, bad
}

// Mknod implements fs.NodeMknoder.
func (n *folderNode) Mknod(ctx context.Context, name string, mode, _ uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	switch mode & syscall.S_IFMT {
	case syscall.S_IFREG, syscall.S_IFIFO, syscall.S_IFSOCK:
	default:
		return nil, syscall.EOPNOTSUPP
	}
	_, child, bad := n.createChild(ctx, name, NewFile{Mode: mode}, out)
	return child, bad
}

// Symlink implements fs.NodeSymlinker.
func (n *folderNode) Symlink(ctx context.Context, target, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	_, child, bad := n.createChild(ctx, name, NewFile{Mode: syscall.S_IFLNK | permissions, Target: target}, out)
	return child, bad
}

// Create implements fs.NodeCreater.
func (n *folderNode) Create(ctx context.Context, name string, flags, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	p, child, bad := n.createChild(ctx, name, NewFile{Mode: syscall.S_IFREG | mode&permissions}, out)
	if bad == syscall.EEXIST && flags&syscall.O_EXCL == 0 {
		bad = syscall.ESTALE // created elsewhere: the kernel repeats lookup and permission check
	}
	if bad != 0 {
		return nil, nil, 0, bad
	}
	h, openFlags, bad := n.ns.open(ctx, p, flags)
	if bad != 0 {
		return nil, nil, 0, bad
	}
	return child, h, openFlags, 0
}

// Unlink implements fs.NodeUnlinker.
func (n *folderNode) Unlink(ctx context.Context, name string) syscall.Errno {
	p, bad := n.childPath(name)
	if bad != 0 {
		return bad
	}
	return n.ns.loggedErrno("delete", p, n.ns.images.retryBusy(func() error { return n.ns.tree.Delete(ctx, p.volume, p.path) }))
}

// Rmdir implements fs.NodeRmdirer.
func (n *folderNode) Rmdir(ctx context.Context, name string) syscall.Errno {
	return n.Unlink(ctx, name)
}

// Rename implements fs.NodeRenamer.
func (n *folderNode) Rename(ctx context.Context, name string, newParent fs.InodeEmbedder, newName string, flags uint32) syscall.Errno {
	const noReplace = 1 // RENAME_NOREPLACE
	if flags&^noReplace != 0 {
		return syscall.EINVAL
	}
	to, ok := newParent.(*folderNode)
	if !ok || to.volume != n.volume {
		return syscall.EXDEV
	}
	p, bad := n.childPath(name)
	if bad != 0 {
		return bad
	}
	q, bad := to.childPath(newName)
	if bad != 0 {
		return bad
	}
	return n.ns.loggedErrno("rename", p, n.ns.images.retryBusy(func() error {
		return n.ns.tree.Rename(ctx, p.volume, p.path, q.path, flags&noReplace == 0)
	}))
}

// symlinkNode is a symbolic link. The kernel follows it; a coordinator never does.
type symlinkNode struct{ entryNode }

// Readlink implements fs.NodeReadlinker.
func (n *symlinkNode) Readlink(ctx context.Context) ([]byte, syscall.Errno) {
	f, bad := n.stat(ctx, nil)
	return []byte(f.Target), bad
}

// imageNode is a regular file.
type imageNode struct{ entryNode }

// Open implements fs.NodeOpener. It verifies that it opened the image whose permissions the kernel
// checked. An open image cannot be replaced.
func (n *imageNode) Open(ctx context.Context, mode uint32) (fs.FileHandle, uint32, syscall.Errno) {
	p, bad := n.location()
	if bad != 0 {
		return nil, 0, bad
	}
	if mode&syscall.O_ACCMODE != syscall.O_RDONLY && n.ns.readOnly != nil && n.ns.readOnly(p.volume, p.path) {
		return nil, 0, syscall.EROFS
	}
	h, flags, bad := n.ns.open(ctx, p, mode)
	if bad != 0 {
		return nil, 0, bad
	}
	if _, bad := n.stat(ctx, h); bad != 0 {
		if open, ok := h.(*fileHandle); ok {
			_ = open.Release(ctx)
		}
		return nil, 0, bad
	}
	return h, flags, 0
}
