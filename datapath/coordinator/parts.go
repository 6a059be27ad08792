package coordinator

import "lunar/datapath/coordinator/internal/extentmap"

// MapReadStop says which reads of extent maps may not begin.
type MapReadStop = extentmap.MapReadStop

// The arguments of StopMapReads.
const (
	StopLongReads = extentmap.StopLongReads
	StopAllReads  = extentmap.StopAllReads
)

// AllMapReadsAreLong lets tests treat small files as if they had many extents.
var AllMapReadsAreLong = &extentmap.AllMapReadsAreLong
