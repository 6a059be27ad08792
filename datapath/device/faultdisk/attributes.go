package faultdisk

import (
	"context"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// BadAttribute returns a folder whose attribute "user.a" lies in a bad sector. It answers as XFS does in a kernel that
// passes the medium error on as ENODATA. listErr is 0 if the names can still be read.
func BadAttribute(t testing.TB, listErr syscall.Errno) string {
	t.Helper()
	dir := t.TempDir()
	options := &fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: true}}
	server, err := fs.Mount(dir, &badAttribute{listErr: listErr}, options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.Unmount(); err != nil {
			t.Error(err)
		}
	})
	return dir
}

type badAttribute struct {
	fs.Inode

	listErr syscall.Errno
}

// Getxattr implements fs.NodeGetxattrer.
func (*badAttribute) Getxattr(context.Context, string, []byte) (uint32, syscall.Errno) {
	return 0, syscall.ENODATA
}

// Removexattr implements fs.NodeRemovexattrer.
func (*badAttribute) Removexattr(context.Context, string) syscall.Errno { return syscall.ENODATA }

// Listxattr implements fs.NodeListxattrer.
func (b *badAttribute) Listxattr(_ context.Context, dest []byte) (uint32, syscall.Errno) {
	return uint32(copy(dest, "user.a\x00")), b.listErr
}
