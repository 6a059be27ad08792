package records

import "cmp"

// The values of Volume.SnapshotFormat. The API has the same names.
const (
	FormatReflink         = "reflink"
	FormatCopyBeforeWrite = "copy-before-write"

	// DefaultSnapshotFormat is the format of a volume for which the user has chosen none.
	DefaultSnapshotFormat = FormatCopyBeforeWrite
)

// NewSnapshotFormat returns the format that the volume's new snapshots should have, or "" if it can have no snapshots.
func (v *Volume) NewSnapshotFormat() string {
	if !v.Abilities().Snapshots {
		return ""
	}
	return cmp.Or(v.SnapshotFormat, DefaultSnapshotFormat)
}

// NeedsCopyBeforeWrite reports whether the volume may have such snapshots, or the user has chosen that format.
func (v *Volume) NeedsCopyBeforeWrite() bool {
	return v.HasChains || v.SnapshotFormat == FormatCopyBeforeWrite
}
