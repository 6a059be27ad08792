package export

import (
	"iter"

	"lunar/iscsi/scsi"
)

// ServedUnit is a logical unit and the image that is behind it now.
type ServedUnit struct {
	VolumeID, Path string
	Unit           *scsi.LogicalUnit
}

// ServedUnits returns a sequence that yields the table's units as they are each time it is used.
func (tbl *Table) ServedUnits() iter.Seq[ServedUnit] {
	return func(yield func(ServedUnit) bool) {
		for key, u := range tbl.unitsByKey() {
			if !yield(ServedUnit{key.volumeID, key.path, u.lu}) {
				return
			}
		}
	}
}
