package records

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"lunar/appliance/cluster/store"
)

// DiskID is the SCSI identity by which hosts recognise a disk.
type DiskID struct{ NAA, Serial string }

// localNAA is the prefix of an NAA 6h designator, the kind that the kernel, udev, multipath and
// ESXi prefer for naming a disk. Its company identifier 024C55h is locally administered (IEEE 802c:
// the first octet ends in 0010b), so no vendor has it. 100 bits follow.
const localNAA = "6024c55"

// NewDiskID returns a random identity.
func NewDiskID() DiskID { return DeriveDiskID(rand.Text()) }

// DeriveDiskID returns the same identity for the same seed.
func DeriveDiskID(seed string) DiskID {
	sum := sha256.Sum256([]byte(seed))
	digits := hex.EncodeToString(sum[:])
	return DiskID{localNAA + digits[:25], digits[32:48]}
}

// Or returns d with its empty fields taken from other.
func (d DiskID) Or(other DiskID) DiskID {
	return DiskID{cmp.Or(d.NAA, other.NAA), cmp.Or(d.Serial, other.Serial)}
}

// DiskID returns the LUN's identity.
func (l *LUN) DiskID() DiskID { return DiskID{l.NAA, l.Serial} }

// Disk is an image that is to be mapped.
type Disk struct {
	VolumeID, Path string
	Stored         DiskID // stored with the image; zero if none
	Wanted         DiskID // requested by the user; an empty field accepts any value
	Listed         bool   // this command has listed the targets already
	Reuse          bool   // it may get a number that another disk has retired

	// CheckSharing, if set, can refuse a Map into t. holders has the targets that map the image already.
	CheckSharing func(t *Target, holders []*Target) error
}

// DiskIDError names the LUN whose identity conflicts with a new mapping.
type DiskIDError struct {
	Target string
	LUN    LUN
	// SameImage is true if the LUN maps this image under another identity, and false if it maps
	// another image under this identity.
	SameImage bool
}

// Error implements error.
func (e *DiskIDError) Error() string {
	image := "another image"
	if e.SameImage {
		image = "this image"
	}
	return fmt.Sprintf("LUN %d of %s maps %s as naa.%s, serial %s", e.LUN.Number, e.Target, image, e.LUN.NAA, e.LUN.Serial)
}

func (d *Disk) checkSharing(t *Target, targets []*store.Record[Target]) error {
	if d.CheckSharing == nil {
		return nil
	}
	var holders []*Target
	for _, r := range targets {
		if slices.ContainsFunc(r.Value.LUNs, func(l LUN) bool { return l.VolumeID == d.VolumeID && l.Path == d.Path }) {
			holders = append(holders, &r.Value)
		}
	}
	return d.CheckSharing(t, holders)
}

// identity chooses the identity of a new LUN. All LUNs of an image have the same one, and no LUN of
// another image has a part of it: multipath would take two such images for paths to one disk.
func (d *Disk) identity(targets []*store.Record[Target]) (DiskID, error) {
	id := d.Wanted.Or(d.Stored).Or(NewDiskID())
	var taken error
	for _, t := range targets {
		for _, l := range t.Value.LUNs {
			switch same := l.VolumeID == d.VolumeID && l.Path == d.Path; {
			case same && d.Wanted.Or(l.DiskID()) == l.DiskID():
				return l.DiskID(), nil
			case same:
				return id, &DiskIDError{t.Value.Name, l, true}
			case l.NAA == id.NAA || l.Serial == id.Serial:
				taken = &DiskIDError{t.Value.Name, l, false}
			}
		}
	}
	return id, taken
}
