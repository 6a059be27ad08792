package clusterfs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"lunar/appliance/node/throttle"
)

// Bounds of the I/O.
const (
	MaxIO           = 1 << 20  // bytes of one request, and of one buffer
	MaxInFlight     = 64       // I/Os of goroutines on all lanes, and I/Os of the fast path on each lane
	MaxRequestBytes = 96 << 20 // of requests on goroutines; each counts as MaxIO

	// maxBackground bounds the asynchronous requests that the kernel sends at once. It must not grow with the lanes.
	// Those of a stalled volume would overflow the fast path, take all I/Os of the goroutines, and so stop the fsync
	// and blocking I/O of every other volume.
	maxBackground = 64

	// maxFastLanes bounds the lanes of the fast path. They divide MaxInFlight times MaxIO bytes of the pool, and each
	// needs room for MaxInFlight small transfers.
	maxFastLanes = 16
)

// Volume is a folder at the top of the tree.
type Volume struct {
	ID   string // permanent; Tree's methods take it
	Name string
}

// File describes an image, a folder, a symbolic link, a pipe or a socket.
type File struct {
	Path                        string // within its volume; "" is the volume's own folder
	ID                          uint64 // stable for the file's life, on all nodes
	Mode                        uint32 // kind and permissions, as in st_mode
	UID, GID                    uint32
	Links                       uint32
	Size                        int64 // bytes
	Used                        int64 // bytes allocated
	Accessed, Modified, Changed time.Time
	Target                      string // of a link
}

// NewFile describes a file to create. Mode includes its type. A new image is empty.
type NewFile struct {
	Mode     uint32
	UID, GID uint32
	Target   string // of a link
}

// Change lists the attributes of a File to set. A nil field is left unchanged.
type Change struct {
	Mode               *uint32 // permissions
	UID, GID           *uint32
	Accessed, Modified *time.Time
}

// Attribute is a change of an extended attribute.
type Attribute struct {
	Name   string
	Value  []byte
	Remove bool
	Create bool // EEXIST when there is one
	Exists bool // ENODATA when there is none
}

// Space is a volume's capacity and free space, in bytes.
type Space struct{ Size, Free int64 }

// Tree provides the volumes and their coordinators' metadata operations. An error wraps the errno
// that the program gets; the default is EIO. Methods may block until ctx ends. The kernel checks
// permissions, using the result of Stat.
type Tree interface {
	Volumes() []Volume
	// List returns the entries of a folder. "" is the volume's root.
	List(ctx context.Context, volume, folder string) ([]File, error)
	Stat(ctx context.Context, volume, path string) (File, error)
	Space(ctx context.Context, volume string) (Space, error)
	// Make creates a file in an existing folder. It returns EEXIST if the path is taken.
	Make(ctx context.Context, volume, path string, n NewFile) error
	// Rename moves a file within a volume, over an existing one if replace is set. It returns EBUSY
	// if an image that would be moved or replaced is in use.
	Rename(ctx context.Context, volume, from, to string, replace bool) error
	// Delete removes a file, or an empty folder.
	Delete(ctx context.Context, volume, path string) error
	// Change changes the file at path if it has that ID; 0 matches any. So does SetAttribute.
	Change(ctx context.Context, volume, path string, id uint64, c Change) error
	// Resize truncates or extends an image. It returns EBUSY rather than shrink an open one.
	Resize(ctx context.Context, volume, path string, size int64) error
	Open(ctx context.Context, volume, path string) (Image, error)

	Attribute(ctx context.Context, volume, path, name string) ([]byte, error)
	Attributes(ctx context.Context, volume, path string) ([]string, error)
	SetAttribute(ctx context.Context, volume, path string, id uint64, a Attribute) error
}

// Image is an open image; *volume.Image implements it. Its asynchronous methods are called on a
// lane. Except for WriteBytes, offsets and lengths are multiples of 512 bytes and inside the image.
// A partial last sector may be read, and is padded with zeroes.
type Image interface {
	Locker
	Size() int64
	// Settle calls done once Size reflects all changes completed before the call, on any node.
	Settle(lane int, done func(error))
	// WriteBytes stores any number of bytes anywhere, durably; the image grows when they reach
	// beyond its end.
	WriteBytes(lane int, p []byte, off int64, done func(error))
	ReadCached(lane int, p []byte, off int64, retain bool, done func(error))
	Write(lane int, p []byte, off int64, fua bool, done func(error))
	Flush(lane int, done func(error))
	Unmap(lane int, off, n int64, done func(error))
	// MappedAt reports whether the byte at off is allocated, and the length of that run.
	MappedAt(off int64) (mapped bool, n int64)
	Close(ctx context.Context) error
}

// Buffers is the engine's pool. Get returns nil when it is exhausted.
type Buffers interface {
	Get(n int) []byte
	Put(p []byte)
}

// Options says what to mount where.
type Options struct {
	Mount   string // absolute path; the folder is made when it is missing
	Tree    Tree
	Lanes   int
	Post    func(lane int, fn func()) error // runs fn on a lane
	Buffers Buffers
	// LaneBuffers returns a cache of Buffers that is called only on that lane. It is needed with Watch.
	LaneBuffers func(lane int) Buffers
	Limits      *throttle.Limiter // nil: no image has a limit
	// ReadOnly reports whether an image must not be opened for writing now. It may be nil.
	ReadOnly func(volume, path string) bool
	// Watch arranges for ready to be called whenever fd may have become readable, until stop is
	// called; stopped confirms that. All these calls happen on the given lane. If Watch is nil,
	// go-fuse's server reads the requests and runs each on a goroutine.
	Watch func(lane, fd int, ready func()) (stop func(stopped func()), err error)
	Log   *slog.Logger // default slog.Default()

	waitLimit time.Duration // for a busy image; default busyWaitLimit
}

// Validate returns an error if o is unusable.
func (o *Options) Validate() error {
	switch {
	case !filepath.IsAbs(o.Mount) || filepath.Clean(o.Mount) == "/":
		return fmt.Errorf("namespace: mount %q: specify the absolute path of a dedicated folder", o.Mount)
	case o.Tree == nil || o.Post == nil || o.Buffers == nil || o.Lanes < 1:
		return errors.New("namespace: a tree, lanes and buffers are needed")
	case o.Watch != nil && o.LaneBuffers == nil:
		return errors.New("namespace: requests on lanes need the lanes' buffers")
	}
	return nil
}
