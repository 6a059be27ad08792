package protocol

import (
	"context"
	"time"

	"lunar/datapath/layout"
)

// Coordinator is a node's interface to a volume's coordinator, in this process (package
// coordinator) or on another node (package wire). Its methods block, are safe for concurrent use,
// and do not retain buffers.
//
// ErrStale and ErrUnreachable mean that there was no answer: the node repeats the call, with Retry
// set, at this coordinator or the next. A call that has returned, with any error, must have no
// effect once the node has begun a later one. So neither a retried nor an abandoned write can
// overwrite a newer one.
//
// Acknowledged changes survive the term: what Write, Unmap, CompareAndWrite or Copy changes in the
// file system is durable on return. Only data in existing blocks may stay in the device's cache
// until a Flush from any node.
type Coordinator interface {
	// Epoch returns the number of the coordinator's term.
	Epoch() uint64

	DataPath
	ControlPath
}

// DataPath is the part of a Coordinator that executes redirected block I/O. Between nodes it runs
// over NBD.
type DataPath interface {
	Read(ctx context.Context, call Call, p []byte, off int64) error
	Write(ctx context.Context, call Call, p []byte, off int64, fua bool) error
	Flush(ctx context.Context, call Call) error
	Unmap(ctx context.Context, call Call, ranges []layout.Range) error
}

// ControlPath is the part of a Coordinator that runs over gRPC between nodes.
type ControlPath interface {
	LockCalls
	NamespaceCalls
	SnapshotCalls

	// Attach opens an image for h on a node and returns a grant that covers all of it.
	Attach(ctx context.Context, node NodeID, path string, h Holder) (Grant, HolderID, error)
	Detach(ctx context.Context, call Call, h HolderID) error
	// Regrant reports that the holder has forgotten its grants in r, and wants them again. It does not wait for them.
	Regrant(ctx context.Context, call Call, h HolderID, r layout.Range) error
	// Delegate gives the holder read delegations of shared blocks in window. It may omit any of them.
	Delegate(ctx context.Context, call Call, h HolderID, window layout.Range) (Delegation, error)
	// Acknowledge reports that the node has attached all its open images under epoch.
	Acknowledge(ctx context.Context, node NodeID, epoch uint64) error

	// WriteBytes stores p at off, neither of which need be aligned, and grows the image if needed.
	WriteBytes(ctx context.Context, call Call, p []byte, off int64) error
	CompareAndWrite(ctx context.Context, call Call, expect, data []byte, off int64, fua bool) (miscompare int, err error)
	// Copy copies r of one image to off of another, or the same one, by sharing blocks. After
	// EOPNOTSUPP or EINVAL nothing has changed.
	Copy(ctx context.Context, to Call, off int64, from Call, r layout.Range) error
	// Mapped answers as the function Mapped does for the coordinator's own layout.
	Mapped(ctx context.Context, call Call, off int64) (mapped bool, n int64, err error)

	Resize(ctx context.Context, m Meta, path string, size int64, force bool) error
	Space(ctx context.Context) (Space, error)
	// Steps returns a number that changes while long work on one of the files, or without any on the volume, makes
	// progress: a clone, a snapshot, a comparison, or the read of an extent map.
	Steps(ctx context.Context, files ...ImageID) (uint64, error)

	// HasExclusive reports whether an image of a snapshot, or with an empty path any of its images, may have a block
	// that no other file has. It may read all extents of those images.
	HasExclusive(ctx context.Context, name, path string) (bool, error)
	Diff(ctx context.Context, path, from, to string) ([]layout.Range, error)
}

// LockCalls are the calls of a ControlPath on file locks.
type LockCalls interface {
	// Lock sets an owner's locks on a file or reports the conflict, without waiting.
	Lock(ctx context.Context, node NodeID, r LockRequest) (LockAnswer, error)
	// AwaitLock waits until r is worth another try. It changes nothing.
	AwaitLock(ctx context.Context, node NodeID, r LockRequest) error
	// ClaimLocks states all locks that the node's programs hold.
	ClaimLocks(ctx context.Context, node NodeID, epoch uint64, c Claim) (Claimed, error)
}

// NamespaceCalls are the calls of a ControlPath that make, describe, rename and remove images and files.
type NamespaceCalls interface {
	Create(ctx context.Context, m Meta, path string, o CreateOptions) error
	Delete(ctx context.Context, m Meta, path string) error
	Rename(ctx context.Context, m Meta, from, to string) error
	Clone(ctx context.Context, m Meta, from, to string) error
	List(ctx context.Context) ([]Stat, error)
	// Recovered describes the images in lost+found, which List leaves out.
	Recovered(ctx context.Context) ([]RecoveredImage, error)
	Stat(ctx context.Context, path string) (Stat, error)

	// These calls serve programs that use the volume as files. The caller checks permissions.
	File(ctx context.Context, path string) (File, error)
	Folder(ctx context.Context, path string) ([]File, error)
	MakeFile(ctx context.Context, m Meta, path string, n NewFile) error
	RemoveFile(ctx context.Context, m Meta, path string) error
	MoveFile(ctx context.Context, m Meta, from, to string, replace bool) error
	ChangeFile(ctx context.Context, m Meta, path string, n FileChange) error
	Attribute(ctx context.Context, path, name string) ([]byte, error)
	Attributes(ctx context.Context, path string) ([]string, error)
	ChangeAttribute(ctx context.Context, m Meta, path string, a AttributeChange) error
}

// SnapshotCalls are the calls of a ControlPath on the lifecycle of snapshots.
type SnapshotCalls interface {
	Snapshot(ctx context.Context, m Meta, name string, paths []string) (hold time.Duration, err error)
	Snapshots(ctx context.Context) ([]Snapshot, error)
	// ExactSnapshots is Snapshots that reads all extents, so that only an unreadable image is unmeasured.
	ExactSnapshots(ctx context.Context) ([]Snapshot, error)
	SnapshotEntries(ctx context.Context) ([]Snapshot, error) // Exclusive need not be set
	// UnfinishedSnapshots is SnapshotEntries for those alone.
	UnfinishedSnapshots(ctx context.Context) ([]Snapshot, error)
	// AwaitSnapshots waits until they are finished. It fails at once if one is stalled.
	AwaitSnapshots(ctx context.Context) error
	DeleteSnapshot(ctx context.Context, m Meta, name, path string) error
	CloneSnapshot(ctx context.Context, m Meta, name, path, to string) error
	Revert(ctx context.Context, m Meta, name, path string) error
	ReplaceImage(ctx context.Context, m Meta, from, path, snapshot string) error
	AdoptSnapshot(ctx context.Context, m Meta, from, name, path string, taken int64) error
}
