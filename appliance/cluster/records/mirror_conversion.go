package records

import "slices"

// MirrorConversion lists the copies of a mirror that have yet to be converted from DRBD's format. It is stored together
// with MirrorFormatMD, before any disk is changed, and removed with the last of its copies.
type MirrorConversion struct {
	Pending []PendingCopy `json:"pending"`
}

// PendingCopy is a copy that md must not use yet, even if it is current.
type PendingCopy struct {
	DiskID uint64 `json:"diskId,string"` // MirrorCopy.DiskID
	// Slot is the copy's place in the array if md keeps its data, or else md.Spare. Unlike Current, it outlasts a
	// restore of the database.
	Slot int `json:"slot"`
	// BitmapEnd is set for a source whose DRBD bitmap lists all that the other copy lacks. It is the size that the disk
	// had when DRBD wrote that bitmap.
	BitmapEnd int64 `json:"bitmapEnd,omitempty"`
	// Fingerprint identifies the disk if a power cut destroys the sector with its DiskID. It is stored before the disk
	// is first written.
	Fingerprint string `json:"fingerprint,omitempty"`
}

// PendingCopy returns the state of a node's copy if that has yet to be converted, or else nil.
func (m *Mirror) PendingCopy(node string) *PendingCopy {
	own := m.Copy(node)
	if own == nil || m.Conversion == nil {
		return nil
	}
	i := slices.IndexFunc(m.Conversion.Pending, func(p PendingCopy) bool { return p.DiskID == own.DiskID })
	if i < 0 {
		return nil
	}
	return &m.Conversion.Pending[i]
}
