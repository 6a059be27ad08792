package clusterfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"lunar/appliance/service/clusterfs/fusedev"
)

// ErrNoFUSE means that this machine cannot mount by FUSE.
var ErrNoFUSE = errors.New("this machine does not support FUSE")

const (
	device   = "/dev/fuse"
	fsName   = "lunar"
	typeName = "fuse." + fsName
)

// Namespace is a mounted tree.
type Namespace struct {
	mount    string
	log      *slog.Logger
	tree     Tree
	readOnly func(volume, path string) bool // may be nil
	images   *imageTable
	bridge   *laneBridge
	fastPath *fastPath       // nil: go-fuse reads the requests itself
	served   <-chan struct{} // closed when the kernel's requests have ended

	waitCtx     context.Context // of waits for locks and limits; cancelled by Close
	cancelWaits context.CancelFunc
	waits       chan struct{} // a slot per wait for a lock
	flushOwners sync.Map      // see flushOwnerFS
	appendFlags sync.Map      // see appendFS
}

// Mount mounts the tree, replacing a mount left by a killed daemon. Close unmounts it.
func Mount(o Options) (*Namespace, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	if _, err := os.Stat(device); err != nil {
		return nil, fmt.Errorf("%w: %w: modprobe fuse", ErrNoFUSE, err)
	}
	if o.Log == nil {
		o.Log = slog.Default()
	}
	o.Tree = uninterruptibleTree{o.Tree}
	ns := &Namespace{
		mount: filepath.Clean(o.Mount), log: o.Log, tree: o.Tree, readOnly: o.ReadOnly, bridge: newLaneBridge(&o),
		images: &imageTable{
			tree: o.Tree, limits: o.Limits, waitLimit: cmp.Or(o.waitLimit, busyWaitLimit),
			open: map[volumePath]*openImage{},
		},
	}
	ns.waitCtx, ns.cancelWaits = context.WithCancel(context.Background())
	if err := clearMount(ns.mount); err != nil {
		return nil, fmt.Errorf("namespace: %w", err)
	}
	if err := os.MkdirAll(ns.mount, folderMode); err != nil {
		return nil, fmt.Errorf("namespace: %w", err)
	}
	if o.Watch != nil {
		ns.fastPath = newFastPath(ns, &o)
	}
	if err := ns.serve(&o); err != nil {
		return nil, fmt.Errorf("namespace: mount %s: %w", ns.mount, err)
	}
	return ns, nil
}

// serve mounts and starts serving requests, on lanes if there is a Watch.
func (ns *Namespace) serve(o *Options) (err error) {
	logger := slog.NewLogLogger(ns.log.Handler(), slog.LevelDebug)
	mount := &fuse.MountOptions{
		AllowOther: true, Options: []string{"default_permissions"}, FsName: fsName, Name: fsName,
		DirectMountStrict: true, DisableReadDirPlus: true, DisableSplice: true,
		MaxWrite: MaxIO, MaxBackground: maxBackground, CongestionThreshold: maxBackground, MaxInflightRequestBytes: MaxRequestBytes,
		ExtraCapabilities: fuse.CAP_ASYNC_DIO | fuse.CAP_NO_EXPORT_SUPPORT, // lookup by name only
		EnableLocks:       true, Logger: logger,
	}
	nodes := fs.NewNodeFS(&rootNode{ns: ns}, &fs.Options{MountOptions: *mount, Logger: logger, NullPermissions: true})
	raw := fuse.RawFileSystem(flushOwnerFS{syncWriteFS{appendFS{nodes, &ns.appendFlags}}, &ns.flushOwners})
	ns.waits = make(chan struct{}, maxLockWaits)
	if ns.fastPath != nil {
		if ns.served, err = ns.serveOnLanes(o, raw, mount); err == nil {
			return nil
		}
		ns.log.Warn("cannot serve FUSE requests on an I/O lane; using the slower path", "error", err)
		ns.fastPath = nil
	}
	ns.waits = make(chan struct{}, maxLockWaitsByFuse)
	ns.served, err = ns.serveByGoFuse(raw, mount)
	return err
}

// serveByGoFuse uses go-fuse's server. It blocks forks while mounting, because a child would
// inherit the connection and keep it alive beyond this process.
func (ns *Namespace) serveByGoFuse(raw fuse.RawFileSystem, mount *fuse.MountOptions) (<-chan struct{}, error) {
	syscall.ForkLock.RLock()
	server, err := fuse.NewServer(raw, ns.mount, mount)
	syscall.ForkLock.RUnlock()
	if err != nil {
		return nil, err
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		server.Serve()
	}()
	return served, nil
}

// serveOnLanes reads the requests on the last lanes, since the first lanes have more iSCSI connections.
func (ns *Namespace) serveOnLanes(
	o *Options, raw fuse.RawFileSystem, mount *fuse.MountOptions,
) (<-chan struct{}, error) {
	lanes := make([]fusedev.Lane, min(o.Lanes, maxFastLanes))
	for i := range lanes {
		lanes[i] = laneAdapter{o, o.Lanes - 1 - i}
	}
	fd, err := mountDevice(ns.mount)
	if err != nil {
		return nil, err
	}
	server, err := fusedev.Serve(fusedev.Options{
		FD: fd, Lanes: lanes, Files: ns.fastPath, FS: handleTrackingFS{raw, ns.fastPath}, Mount: mount,
		Transfers: MaxInFlight, Bytes: MaxInFlight * MaxIO, Requests: MaxRequestBytes / MaxIO, Waits: maxLockWaits,
		Log: ns.log,
	})
	if err != nil {
		return nil, errors.Join(err, unix.Unmount(ns.mount, unix.MNT_FORCE|unix.MNT_DETACH))
	}
	return server.Done(), nil
}

// mountDevice mounts a new connection, and returns its descriptor.
func mountDevice(path string) (int, error) {
	fd, err := unix.Open(device, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("open %s: %w", device, err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=%d,group_id=%d,max_read=%d,default_permissions,allow_other",
		fd, unix.S_IFDIR, os.Geteuid(), os.Getegid(), MaxIO)
	if err := unix.Mount(fsName, path, typeName, unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// laneAdapter implements fusedev.Lane for one lane.
type laneAdapter struct {
	o    *Options
	lane int
}

// Index implements fusedev.Lane.
func (l laneAdapter) Index() int { return l.lane }

// Post implements fusedev.Lane.
func (l laneAdapter) Post(fn func()) error { return l.o.Post(l.lane, fn) }

// Watch implements fusedev.Lane.
func (l laneAdapter) Watch(fd int, ready func()) (func(func()), error) {
	return l.o.Watch(l.lane, fd, ready)
}

// Close unmounts, also while programs have files open: their calls fail from then on. It waits for
// the I/O under way, until ctx ends, and closes the images.
func (ns *Namespace) Close(ctx context.Context) error {
	ns.cancelWaits()
	err := unix.Unmount(ns.mount, unix.MNT_FORCE|unix.MNT_DETACH)
	if errors.Is(err, unix.EINVAL) {
		err = nil // someone else has unmounted it
	}
	select {
	case <-ns.served:
	case <-ctx.Done():
		err = errors.Join(err, fmt.Errorf("requests are still in progress: %w", ctx.Err()))
	}
	if err = errors.Join(err, ns.images.closeAll(ctx)); err != nil {
		return fmt.Errorf("namespace: unmount %s: %w", ns.mount, err)
	}
	return nil
}

// loggedErrno returns the errno for err. It logs unusual errors, since an errno does not say what
// to do.
func (ns *Namespace) loggedErrno(what string, p volumePath, err error) syscall.Errno {
	e := errno(err)
	switch e {
	case 0, syscall.ENOENT, syscall.EEXIST, syscall.ENOTEMPTY, syscall.ENODATA, syscall.EINTR:
	default:
		ns.log.Warn("a file system call failed",
			"call", what, "volume", p.volume, "path", p.path, "errno", e, "error", err)
	}
	return e
}

// maxStacked bounds the stacked mounts that are removed from one path.
const maxStacked = 16

// clearMount unmounts what an earlier daemon mounted at path.
func clearMount(path string) error {
	for range maxStacked {
		there, err := mountedAt(path)
		if err != nil || !there {
			return err
		}
		if err := unix.Unmount(path, unix.MNT_FORCE|unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount the old mount at %s: %w", path, err)
		}
	}
	return fmt.Errorf("more than %d mounts are at %s: unmount them", maxStacked, path)
}

// mountedAt reports whether a namespace is mounted at path. It does not touch the mount, whose
// server may be dead.
func mountedAt(path string) (bool, error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return false, err
	}
	for line := range strings.Lines(string(text)) {
		where, kind, ok := parseMount(line)
		if ok && where == path && kind == typeName {
			return true, nil
		}
	}
	return false, nil
}

// parseMount reads a line of proc_pid_mountinfo(5): the mount point and the file system's type.
func parseMount(line string) (where, kind string, ok bool) {
	front, back, ok := strings.Cut(line, " - ")
	fields, tail := strings.Fields(front), strings.Fields(back)
	const point = 4
	if !ok || len(fields) <= point || len(tail) == 0 {
		return "", "", false
	}
	return unescape.Replace(fields[point]), tail[0], true
}

var unescape = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
