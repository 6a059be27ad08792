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
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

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

// MinDefragmentExtents is the default of AutoDefragment.MinExtents.
const MinDefragmentExtents = defrag.MinDefragmentExtents

// DiskAttribute is the extended attribute in which an image keeps the identity that hosts know it
// by. The value begins with DiskPrefix of the image's ID, so that it does not hold for a copy of
// the file; the rest is the caller's. Revert keeps it. Its
// namespace is user because coordinators of every release serve that one.
const DiskAttribute = catalog.DiskAttribute

// DiskPrefix returns what the DiskAttribute of the image with that ID begins with.
func DiskPrefix(id protocol.ImageID) string { return catalog.DiskPrefix(id) }
