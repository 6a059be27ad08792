package protocol

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
)

// ErrStale means that a message carries an epoch or generation older than what its receiver knows.
var ErrStale = errors.New("older than the current epoch or generation")

// ErrUnreachable means that the coordinator did not answer: the connection was lost, or its time
// ran out. The call may have taken effect. It is made again with the same key, and Retry set.
var ErrUnreachable = errors.New("the coordinator did not answer")

// ErrUnsent is an ErrUnreachable of a call that was not sent: it had no effect.
var ErrUnsent = fmt.Errorf("not sent: %w", ErrUnreachable)

// ErrLoading is an ErrUnsent of I/O to an image whose extent map the coordinator is still reading. That may take
// minutes. A node that does not know this error repeats the call like any other that was not sent.
var ErrLoading = fmt.Errorf("the coordinator is reading its extent map: %w", ErrUnsent)

// ErrDraining answers a recall for now: the holder lives, but its I/O in the range is still with
// the disk. The recall is sent again.
var ErrDraining = errors.New("its I/O is still pending on the disk")

// ErrOutcome means that it is unknown whether a COMPARE AND WRITE took effect; it did so at most
// once. The command fails with a status that the initiator does not retry, so that it reads the
// blocks instead.
var ErrOutcome = fmt.Errorf("whether the compare and write took effect is unknown: read the blocks and decide: %w", unix.ECONNABORTED)

// NodeID is a node's name.
type NodeID string

// Key identifies a namespace change across its retries. A change takes effect once per key.
type Key [16]byte

// NewKey makes a random key.
func NewKey() (k Key) {
	_, _ = rand.Read(k[:]) // never fails
	return k
}

// String returns the key in hexadecimal digits.
func (k Key) String() string { return hex.EncodeToString(k[:]) }

// ImageID names an image's file as long as it exists, whatever it is renamed to.
type ImageID uint64

// Call names the image of an operation and the epoch in which it was issued.
type Call struct {
	Image ImageID
	Epoch uint64
	// Retry means that an earlier try of this call may have taken effect.
	Retry bool
	// Once names a COMPARE AND WRITE, and is the same in each of its tries.
	Once Once
}

// MaxSlots bounds the slots of a node.
const MaxSlots = 4096

// Once identifies a node's COMPARE AND WRITE, like the slots of NFSv4.1 (RFC 8881 §2.10.6). A slot
// carries one call at a time: a greater Serial means that the previous result is no longer needed.
// A call with Serial 0 cannot be retried.
type Once struct {
	Node   NodeID
	Slot   uint32 // below MaxSlots
	Serial uint64
}

// Meta accompanies every namespace change.
type Meta struct {
	Key   Key
	Epoch uint64 // of the coordinator's term
	// Image is the file to delete or rename, so that a retry spares a newer file of the same name.
	// 0 matches any file.
	Image ImageID
	// Retry means that an earlier try of this call may have taken effect.
	Retry bool
}

// Grant describes a range of an image. The holder may access the extents as their states allow. It
// also ends the recall that Ends names.
type Grant struct {
	Call
	Generation uint64 // grows with every grant of the image
	Size       int64  // of the image in bytes; the extents cover whole sectors
	Range      layout.Range
	Extents    []layout.Extent
	Ends       uint64 // number of the Recall that this answers, or 0
	Free       int64  // bytes that the volume has left
	Used       int64  // bytes that the image occupies; 0 if not reported

	// KeepReadable ends a recall of the whole image during which no block has moved, as for a snapshot. The holder may
	// keep what it had before that recall, for reading only. Extents withholds the whole image, so a holder that
	// ignores the flag is safe, and so is dropping it on the way.
	KeepReadable bool
}

// Recall takes a range back before a change. The holder starts no direct I/O there, waits until
// what is in flight has ended, and returns; then it waits for the Grant that ends the recall.
type Recall struct {
	Call
	Number uint64 // grows with every recall of the image
	Range  layout.Range
}

// Holder is the coordinator's interface to a node that has an image open.
type Holder interface {
	// Recall returns nil once no direct I/O in the range is in flight or will start. After any
	// error, including that of ctx, the range must not be changed.
	Recall(ctx context.Context, r Recall) error
	// Publish delivers a grant. It must not block.
	Publish(g Grant)
}

// Stat describes an image.
type Stat struct {
	Path    string  `json:"path"` // DIR/NAME within the volume
	ID      ImageID `json:"id"`
	Size    int64   `json:"size"`     // bytes
	Used    int64   `json:"used"`     // bytes allocated on the volume
	ModTime int64   `json:"mod_time"` // seconds since 1970
	Opens   int     `json:"opens"`    // holders that have it open
	Extents int     `json:"extents"`  // of its file; 0 for a closed image in a list or on ext4
}

// Unreadable reports whether a listing has found the image's name, but could not read its inode.
func (s Stat) Unreadable() bool { return s.ID == 0 }

// RecoveredImage is an image that a repair has moved to lost+found. Rename puts it back.
type RecoveredImage struct {
	Stat
	Origin string // the path that it had, or "" if that is unknown; it may be outdated
	Disk   string // the attribute with the identity by which hosts know it, if it has one
}

// IncompleteSuffix ends the name in lost+found of an image that may lack the blocks which only its snapshots have.
const IncompleteSuffix = ".may-be-incomplete"

// Space is a volume's size and free space in bytes.
type Space struct {
	Size int64 `json:"size"`
	Free int64 `json:"free"`
	// SnapshotReserve is the used space that is held for the writes to thick images with snapshots.
	SnapshotReserve int64 `json:"snapshot_reserve,omitempty"`

	// Sealed means that other nodes share the coordinator's kernel and may not write beneath its
	// mount, so they redirect all I/O.
	Sealed bool `json:"sealed,omitempty"`
}

// CreateOptions says how an image is made.
type CreateOptions struct {
	Size  int64 // bytes, a multiple of the volume's sector size
	Thick bool  // reserve all space at once
	Eager bool  // Thick, and written with zeroes, so that every write is direct from the start
	// Progress, if not nil, is called from the writing goroutine with the bytes written so far.
	Progress func(bytes int64)
}
