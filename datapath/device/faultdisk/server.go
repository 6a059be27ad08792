package faultdisk

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

const (
	// folderEnv makes a process the child of New, and names its mount point.
	folderEnv = "LUNAR_FAULTY_DISK"
	fileName  = "disk"
)

// Main serves a disk and exits if New has started this process. Otherwise it returns at once.
func Main() {
	dir := os.Getenv(folderEnv)
	if dir == "" {
		return
	}
	if err := serve(dir); err != nil {
		fmt.Fprintln(os.Stderr, "faulty disk:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// serve obeys the messages on the standard input until it ends.
func serve(dir string) (err error) {
	data, err := syscall.Mmap(-1, 0, Size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return err
	}
	file := &diskFile{state: &diskState{data: data}}
	root := &fs.Inode{}
	_, err = fs.Mount(dir, root, &fs.Options{
		MountOptions: fuse.MountOptions{
			DirectMountStrict: true, MaxWrite: 1 << 20, MaxBackground: 256, DisableXAttrs: true, DisableSplice: true,
			ExtraCapabilities: fuse.CAP_ASYNC_DIO,
		},
		OnAdd: func(ctx context.Context) {
			root.AddChild(fileName, root.NewPersistentInode(ctx, file, fs.StableAttr{}), false)
		},
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, syscall.Unmount(dir, syscall.MNT_DETACH)) }()
	messages, outcomes := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for err == nil {
		var c controlMessage
		if err = messages.Decode(&c); err == nil {
			err = outcomes.Encode(file.state.obey(c))
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// diskFile shows a diskState through FUSE.
type diskFile struct {
	fs.Inode
	state *diskState
}

// Getattr implements fs.NodeGetattrer.
func (*diskFile) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode = 0o600
	out.Size = Size
	return 0
}

// Open implements fs.NodeOpener.
func (*diskFile) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

// Read implements fs.NodeReader.
func (f *diskFile) Read(_ context.Context, _ fs.FileHandle, p []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	time.Sleep(f.state.readLatency())
	f.state.awaitRelease(off)
	n, errno := f.state.read(p, off)
	if errno != 0 { // beside a result, any error would arrive as EIO
		return nil, errno
	}
	return fuse.ReadResultData(p[:n]), 0
}

// Write implements fs.NodeWriter.
func (f *diskFile) Write(_ context.Context, _ fs.FileHandle, p []byte, off int64) (uint32, syscall.Errno) {
	f.state.awaitWriteRelease(p)
	return uint32(len(p)), f.state.write(p, off)
}

// Fsync implements fs.NodeFsyncer.
func (f *diskFile) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	return f.state.flush()
}
