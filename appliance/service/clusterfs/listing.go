package clusterfs

import (
	"context"
	"path"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// dirStream is a snapshot of a folder, taken when a program opens or rewinds it.
type dirStream struct {
	list func(context.Context) ([]fuse.DirEntry, syscall.Errno)
	all  []fuse.DirEntry
	next int
}

// newDirStream returns a stream of ".", ".." and the entries from list.
func newDirStream(ctx context.Context, n *fs.Inode, list func(context.Context) ([]fuse.DirEntry, syscall.Errno)) (fs.DirStream, syscall.Errno) {
	up := n
	if _, parent := n.Parent(); parent != nil {
		up = parent
	}
	l := &dirStream{}
	l.list = func(ctx context.Context) ([]fuse.DirEntry, syscall.Errno) {
		all, bad := list(ctx)
		return append([]fuse.DirEntry{
			{Name: ".", Mode: syscall.S_IFDIR, Ino: n.StableAttr().Ino},
			{Name: "..", Mode: syscall.S_IFDIR, Ino: up.StableAttr().Ino},
		}, all...), bad
	}
	bad := l.Seekdir(ctx, 0)
	return l, bad
}

// Seekdir implements fs.FileSeekdirer.
func (l *dirStream) Seekdir(ctx context.Context, off uint64) syscall.Errno {
	if off == 0 {
		all, bad := l.list(ctx)
		if bad != 0 {
			return bad
		}
		l.all = all
	}
	l.next = int(min(off, uint64(len(l.all))))
	return 0
}

// HasNext implements fs.DirStream.
func (l *dirStream) HasNext() bool { return l.next < len(l.all) }

// Next implements fs.DirStream.
func (l *dirStream) Next() (fuse.DirEntry, syscall.Errno) {
	e := l.all[l.next]
	l.next++
	e.Off = uint64(l.next)
	return e, 0
}

// Close implements fs.DirStream.
func (*dirStream) Close() {}

// Readdir implements fs.NodeReaddirer.
func (n *rootNode) Readdir(ctx context.Context) (fs.DirStream, syscall.Errno) {
	return newDirStream(ctx, n.EmbeddedInode(), func(context.Context) (out []fuse.DirEntry, _ syscall.Errno) {
		for _, v := range n.ns.tree.Volumes() {
			out = append(out, fuse.DirEntry{Name: v.Name, Mode: syscall.S_IFDIR, Ino: inode(v.ID, 0)})
		}
		return out, 0
	})
}

// Readdir implements fs.NodeReaddirer.
func (n *folderNode) Readdir(ctx context.Context) (fs.DirStream, syscall.Errno) {
	return newDirStream(ctx, n.EmbeddedInode(), n.list)
}

func (n *folderNode) list(ctx context.Context) ([]fuse.DirEntry, syscall.Errno) {
	p, bad := n.location()
	if bad != 0 {
		return nil, bad
	}
	all, err := n.ns.tree.List(ctx, p.volume, p.path)
	if err != nil {
		return nil, n.ns.loggedErrno("list", p, err)
	}
	out := make([]fuse.DirEntry, len(all))
	for i := range all {
		f := &all[i]
		out[i] = fuse.DirEntry{Name: path.Base(f.Path), Mode: f.Mode & syscall.S_IFMT, Ino: inode(p.volume, f.ID)}
	}
	return out, 0
}
