package coordinator

import (
	"context"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/compare"
	"lunar/datapath/coordinator/internal/defrag"
	"lunar/datapath/coordinator/internal/departure"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/maintenance"
	"lunar/datapath/coordinator/internal/measure"
	"lunar/datapath/coordinator/internal/owner"
	"lunar/datapath/coordinator/internal/thick"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Parts is all that a service may use of a Coordinator. A term has one Parts, so pointers to it identify the term.
type Parts struct {
	Volume       Volume
	Comparer     Comparer
	Meter        Meter
	Snapshots    Snapshots
	Reserve      Reserve
	Defragmenter Defragmenter
	Departures   Departures
	Maintenance  Maintenance
	Ownership    Ownership
	ExtentMaps   ExtentMaps
}

// Parts returns the parts for services. It returns nil if c is nil.
func (c *Coordinator) Parts() *Parts {
	if c == nil {
		return nil
	}
	return &c.parts
}

// Volume describes a mounted volume and its term.
type Volume interface {
	Epoch() uint64
	FS() filesystem.Type
	Space(ctx context.Context) (protocol.Space, error)
	Stat(ctx context.Context, p string) (protocol.Stat, error)
	Folder(ctx context.Context, p string) ([]protocol.File, error)
}

// Comparer tells what versions of an image contain, and how they differ. See package compare.
type Comparer interface {
	MapSnapshot(ctx context.Context, image, base protocol.Snapshot) (SnapshotMap, error)
	MapAroundChanges(ctx context.Context, image, base protocol.Snapshot, unit int64) (SnapshotMap, error)
	MapChanges(ctx context.Context, image, base protocol.Snapshot) (SnapshotMap, error)
	Compare(ctx context.Context, file, base FileRef) (SnapshotMap, error)
	SampleSnapshot(ctx context.Context, image protocol.Snapshot) (layout.Sample, error)
	FindData(ctx context.Context, file FileRef, ranges []layout.Range) ([]layout.Range, error)
}

// Meter measures the space that snapshots hold. See package measure.
type Meter interface {
	SnapshotSpace(ctx context.Context, groups map[string][]protocol.Snapshot) (HeldSpace, error)
	MeasureSnapshots(ctx context.Context, groups map[string][]protocol.Snapshot) (HeldSpace, error)
}

// Snapshots has the calls on snapshots that only the coordinator's node makes. See package snapshot.
type Snapshots interface {
	SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error)
	OwnSnapshots(ctx context.Context, p string) ([]protocol.Snapshot, error)
	StalledSnapshots() map[string]string
	DiscardedSnapshots() []string
	CopySnapshot(ctx context.Context, m protocol.Meta, from, to string) error
	HasChains() bool
	ConvertSnapshots(ctx context.Context, progress func(done, total int)) error
}

// Reserve lets the owners of snapshots make room for thick images. See package thick.
type Reserve interface {
	OnShortage(owner *protocol.SnapshotOwner, release SnapshotRelease)
	SetPinned(pinned func(name string) bool)
	ReserveForPin(ctx context.Context, match func(name string) bool) error
}

// Defragmenter defragments images. See package defrag.
type Defragmenter interface {
	Defragment(
		ctx context.Context, node protocol.NodeID, path string, progress func(DefragmentProgress),
	) (DefragmentProgress, error)
	DefragmentShared(
		ctx context.Context, node protocol.NodeID, path string, progress func(DefragmentProgress),
	) (DefragmentProgress, error)
	DefragmentStatus() DefragmentStatus
}

// Departures watches the images that move to another volume. See package departure.
type Departures interface {
	BeginDeparture(ctx context.Context, move string, id protocol.ImageID) (*Departure, error)
	EndDeparture(move string, id protocol.ImageID, departed bool)
	MarkSuperseded(ctx context.Context, p string, id protocol.ImageID, by string) error
	ForgetDeparted(id protocol.ImageID)
}

// Maintenance works on the file system as a whole. See package maintenance.
type Maintenance interface {
	EstimateCheck(ctx context.Context) (filesystem.CheckEstimate, error)
	PlanScrub(ctx context.Context) error
	Scrub(ctx context.Context, progress filesystem.ProgressFunc) (filesystem.ScrubResult, error)
	Trim(ctx context.Context, progress func(looked, all int64)) (int64, error)
	Grow(size int64, ext4Socket string) (before, after int64, err error)
	VisitUsers(ctx context.Context, ranges layout.Ranges, visit func(Use)) error
}

// Ownership keeps what a volume says about itself to its next mount. See package owner.
type Ownership interface {
	SetLabel(l VolumeLabel) error
	ReadSetup() ([]byte, error)
	WriteSetup(data []byte) error
	PrepareForRepair(ctx context.Context) error
}

// ExtentMaps keeps the reads of extent maps from holding up a handover. See package extentmap.
type ExtentMaps interface {
	StopMapReads(which MapReadStop) (wait func(ctx context.Context) error)
	ResumeMapReads()
	AwaitedMapReads() []string
}

// MapReadStop says which reads of extent maps may not begin.
type MapReadStop = extentmap.MapReadStop

// The arguments of StopMapReads.
const (
	StopLongReads = extentmap.StopLongReads
	StopAllReads  = extentmap.StopAllReads
)

// AllMapReadsAreLong lets tests treat small files as if they had many extents.
var AllMapReadsAreLong = &extentmap.AllMapReadsAreLong

// Types of the parts that other packages use.
//
//nolint:revive // the parts document them
type (
	AutoDefragment     = defrag.AutoDefragment
	DefragmentPolicy   = defrag.DefragmentPolicy
	DefragmentProgress = defrag.DefragmentProgress
	DefragmentStatus   = defrag.DefragmentStatus
	SnapshotRelease    = thick.SnapshotRelease
	NodeMark           = owner.NodeMark
	VolumeLabel        = owner.VolumeLabel
	VolumeMarks        = owner.VolumeMarks
	Departure          = departure.Departure
	HeldSpace          = measure.HeldSpace
	Change             = compare.Change
	SnapshotMap        = compare.SnapshotMap
	FileRef            = compare.FileRef
	User               = maintenance.User
	Use                = maintenance.Use
)

// RangesOf returns the bytes of an ordered list.
func RangesOf(changes []Change) layout.Ranges { return compare.RangesOf(changes) }

// SupersededAttribute marks a file that has moved to another volume.
const SupersededAttribute = departure.SupersededAttribute

// PeekMarks reads the marks of a device that is not mounted: see owner.PeekMarks.
func PeekMarks(ctx context.Context, dev *device.Device) (VolumeMarks, error) {
	return owner.PeekMarks(ctx, dev)
}

// DiskAttribute is the extended attribute in which an image keeps the identity that hosts know it
// by. The value begins with DiskPrefix of the image's ID, so that it does not hold for a copy of
// the file; the rest is the caller's. Revert keeps it. Its
// namespace is user because coordinators of every release serve that one.
const DiskAttribute = catalog.DiskAttribute

// DiskPrefix returns what the DiskAttribute of the image with that ID begins with.
func DiskPrefix(id protocol.ImageID) string { return catalog.DiskPrefix(id) }
