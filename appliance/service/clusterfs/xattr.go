package clusterfs

import (
	"context"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// isUserXattr reports whether the attribute is in the only supported namespace. The kernel often
// asks for others, such as ACLs, so they are refused without calling the coordinator.
func isUserXattr(name string) bool { return strings.HasPrefix(name, "user.") }

// Getxattr implements fs.NodeGetxattrer.
func (n *entryNode) Getxattr(ctx context.Context, name string, dest []byte) (uint32, syscall.Errno) {
	if !isUserXattr(name) {
		return 0, syscall.EOPNOTSUPP
	}
	p, bad := n.location()
	if bad != 0 {
		return 0, bad
	}
	value, err := n.ns.tree.Attribute(ctx, p.volume, p.path, name)
	if err != nil {
		return 0, n.ns.loggedErrno("get an attribute of", p, err)
	}
	return copyXattr(dest, value)
}

// copyXattr copies value to dest. If dest is too small, it returns the size needed and ERANGE.
func copyXattr(dest, value []byte) (uint32, syscall.Errno) {
	if len(dest) < len(value) {
		return uint32(len(value)), syscall.ERANGE
	}
	return uint32(copy(dest, value)), 0
}

// Listxattr implements fs.NodeListxattrer.
func (n *entryNode) Listxattr(ctx context.Context, dest []byte) (uint32, syscall.Errno) {
	p, bad := n.location()
	if bad != 0 {
		return 0, bad
	}
	names, err := n.ns.tree.Attributes(ctx, p.volume, p.path)
	if err != nil {
		return 0, n.ns.loggedErrno("list the attributes of", p, err)
	}
	var all []byte
	for _, name := range names {
		all = append(append(all, name...), 0)
	}
	return copyXattr(dest, all)
}

// Setxattr implements fs.NodeSetxattrer.
func (n *entryNode) Setxattr(ctx context.Context, name string, value []byte, flags uint32) syscall.Errno {
	return n.setAttribute(ctx, Attribute{Name: name, Value: value, Create: flags&unix.XATTR_CREATE != 0, Exists: flags&unix.XATTR_REPLACE != 0})
}

// Removexattr implements fs.NodeRemovexattrer.
func (n *entryNode) Removexattr(ctx context.Context, name string) syscall.Errno {
	return n.setAttribute(ctx, Attribute{Name: name, Remove: true})
}

func (n *entryNode) setAttribute(ctx context.Context, a Attribute) syscall.Errno {
	if !isUserXattr(a.Name) {
		return syscall.EOPNOTSUPP
	}
	p, bad := n.location()
	if bad != 0 {
		return bad
	}
	return n.ns.loggedErrno("set an attribute of", p, n.ns.tree.SetAttribute(ctx, p.volume, p.path, n.id, a))
}
