package defrag

import (
	"context"
	"os"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Host opens images, and knows the state of the volume.
type Host interface {
	// WithImage runs work as a call of the term, while a holder on that node keeps the image at path open.
	WithImage(ctx context.Context, node protocol.NodeID, path string, work func(Image) error) error
	// OpenImage finds or opens an image. The caller holds NamesMu, and calls KeepOpen before it releases that.
	OpenImage(path string) (Image, error)
	// IsBeingReplaced reports whether a revert or a shrink of the image is running. The caller holds NamesMu.
	IsBeingReplaced(id protocol.ImageID) bool
	IsWithheld() bool
	AllocationUnit() int64
	SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error)
}

// Image is an open image.
type Image interface {
	ID() protocol.ImageID
	File() *os.File
	Name() string
	Size() int64
	ReadOnly() bool
	HasHolders() bool
	// LeavesSpareBlocks reports whether XFS sets more blocks aside for a copy on write than are written.
	LeavesSpareBlocks() bool

	// KeepOpen runs work without NamesMu, which the caller holds, and then closes the image unless it is in use. A
	// recall that outlives the context of work ends once no holder is silent.
	KeepOpen(ctx context.Context, work func(context.Context) error) error
	// AwaitWarm waits for the extent maps that the image needs.
	AwaitWarm(ctx context.Context) error
	// PrepareSharing precedes a change that shares blocks, and done follows it, also after an error.
	PrepareSharing(ctx context.Context) (done func(), err error)
	// Change acquires r exclusively, recalls it from every holder, runs fn, and grants r again.
	Change(ctx context.Context, r layout.Range, fn func() (effect.Kind, error)) error
	// DropFlagAfterPass takes back the reflink flag that the donor has given the image, unless it shares blocks.
	DropFlagAfterPass(ctx context.Context) error

	// These are called within a Change of their ranges.

	Pread(p []byte, off int64) error
	// Save gives the image's chain the old content of the ranges.
	Save(ranges ...layout.Range) error
	// GiveUpInSteps calls change, which replaces blocks, for one part of r after the other (CommitBeforeReuse).
	GiveUpInSteps(r layout.Range, change func(part layout.Range) error) error
}
