package protocol

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Bounds of a snapshot.
const (
	MaxSnapshotImages = 256 // that one snapshot has
	MaxSnapshotName   = 64  // bytes
)

// ErrSnapshotName means a name that no snapshot can have.
var ErrSnapshotName = fmt.Errorf("not a snapshot's name: %w", unix.EINVAL)

// CheckSnapshotName returns ErrSnapshotName, with advice, if name is not valid.
func CheckSnapshotName(name string) error {
	bad := func(r rune) bool {
		return !(r == '-' || r == '_' || r == '.' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z')
	}
	if name != "" && len(name) <= MaxSnapshotName && !strings.HasPrefix(name, ".") && !strings.ContainsFunc(name, bad) {
		return nil
	}
	return fmt.Errorf("%q is %w: use 1 to %d letters, digits, '-', '_' and '.', not beginning with '.'",
		name, ErrSnapshotName, MaxSnapshotName)
}

// acceptedSuffix follows a snapshot's name, and is no part of any valid name.
const acceptedSuffix = "+unverified"

// AcceptUnverified returns the name with which a clone of a snapshot, or the opening of its SnapshotPath, succeeds even
// if the snapshot is unverified.
func AcceptUnverified(name string) string { return name + acceptedSuffix }

// CutAccepted is the inverse of AcceptUnverified, and returns any other name as it is.
func CutAccepted(name string) (plain string, accepted bool) {
	return strings.CutSuffix(name, acceptedSuffix)
}

// SnapshotOwner says who takes the snapshots with some names, and how they are treated.
type SnapshotOwner struct {
	Name string
	// Hidden snapshots are neither listed nor measured. Users cannot revert to them, and delete them only by force.
	Hidden bool
	// Base snapshots are what the next copy builds on. They keep their paths when an image is renamed or moved.
	Base bool

	names *regexp.Regexp
}

// The owners of snapshots. UserSnapshots include those of schedules.
var (
	UserSnapshots    = &SnapshotOwner{Name: "user"}
	BackupSnapshots  = &SnapshotOwner{"backup", false, true, regexp.MustCompile(`^backup-(to-[0-9a-f]{8}-)?[0-9a-f]{8}$`)}
	ReplicaSnapshots = &SnapshotOwner{"replica", true, true, regexp.MustCompile(`^replica-[0-9a-f]{16}-`)}
)

// OwnerOf returns the owner of the named snapshot.
func OwnerOf(name string) *SnapshotOwner {
	for _, owner := range []*SnapshotOwner{BackupSnapshots, ReplicaSnapshots} {
		if owner.names.MatchString(name) {
			return owner
		}
	}
	return UserSnapshots
}

// Owns reports whether the named snapshot belongs to the owner.
func (o *SnapshotOwner) Owns(name string) bool { return OwnerOf(name) == o }

// ReplicaFolder has the files of a volume's replicas, in a folder for each. An image that moves
// there leaves its snapshots where they are.
const ReplicaFolder = ".lunar-replicas/"

// MoveFolder has the files of moves between volumes, in a folder for each.
const MoveFolder = ".lunar-moves/"

// TransferFolder holds the temporary images of imports and exports.
const TransferFolder = ".transfer/"

// IsWorkFile reports whether a path lies in ReplicaFolder or MoveFolder, whose folders come and go.
func IsWorkFile(path string) bool {
	return strings.HasPrefix(path, ReplicaFolder) || strings.HasPrefix(path, MoveFolder)
}

// snapshotRoot has the snapshots of a volume, NAME/PATH each.
const snapshotRoot = ".lunar/snapshots/"

// SnapshotPath returns the path under which an image of a snapshot is attached, read-only. No
// ordinary image has such a path.
func SnapshotPath(name, image string) string { return snapshotRoot + name + "/" + image }

// CutSnapshotPath is the inverse of SnapshotPath; ok is false for the path of an image.
func CutSnapshotPath(path string) (name, image string, ok bool) {
	rest, ok := strings.CutPrefix(path, snapshotRoot)
	if ok {
		name, image, ok = strings.Cut(rest, "/")
	}
	if !ok {
		return "", "", false
	}
	return name, image, true
}

// Snapshot is one image as it was when a snapshot was taken. The images of one snapshot are as they
// were at one instant.
type Snapshot struct {
	Name      string  `json:"name"`      // of the snapshot, unique on its volume
	Path      string  `json:"path"`      // of the image, at that time
	ID        ImageID `json:"id"`        // of its file
	Set       ImageID `json:"set"`       // of the whole snapshot
	Size      int64   `json:"size"`      // bytes
	Exclusive int64   `json:"exclusive"` // bytes on the volume that no other file has
	Taken     int64   `json:"taken"`     // nanoseconds since 1970
	Hold      int64   `json:"hold"`      // nanoseconds for which I/O was held

	// Unfinished means that the snapshot does not share all its blocks yet. Exclusive is 0 then.
	Unfinished bool   `json:"unfinished,omitempty"`
	Stalled    string `json:"stalled,omitempty"` // why an unfinished one does not get on

	// CopyBeforeWrite means that the snapshot has only the data that its image has overwritten since.
	CopyBeforeWrite bool `json:"copy_before_write,omitempty"`
	// Damaged says why such a snapshot cannot be trusted. Unless it is Unverified, it can only be deleted.
	Damaged string `json:"damaged,omitempty"`
	// Unverified means that no harm is proven: the snapshot may be intact, and AcceptUnverified makes it readable.
	Unverified bool `json:"unverified,omitempty"`
	// Unexamined means that a read error hides whether such a snapshot is damaged.
	Unexamined bool `json:"unexamined,omitempty"`
	// BadBlock means that the disk has failed to return a block of such a snapshot. Its other blocks can be read.
	BadBlock bool `json:"bad_block,omitempty"`

	// Unmeasured means that Exclusive is not known: see SetUnmeasured.
	Unmeasured bool `json:"unmeasured,omitempty"`
	// LastExclusive is the figure of an unmeasured snapshot at LastMeasured, in nanoseconds since 1970, unless that is 0.
	LastExclusive int64 `json:"last_exclusive,omitempty"`
	LastMeasured  int64 `json:"last_measured,omitempty"`
}

// SetUnmeasured replaces Exclusive by its upper bound, Size. A script that does not know Unmeasured may
// delete a snapshot if Exclusive is 0.
func (s *Snapshot) SetUnmeasured() {
	s.Exclusive = s.Size
	s.Unmeasured = true
}

// IsPlaceholder reports whether s stands for a snapshot whose folder cannot be read. It has only a name then.
func (s *Snapshot) IsPlaceholder() bool { return s.Unexamined && s.ID == 0 }

// OnlyUnfinished removes the finished ones from all.
func OnlyUnfinished(all []Snapshot) []Snapshot {
	return slices.DeleteFunc(all, func(s Snapshot) bool { return !s.Unfinished })
}

// NoReserveError refuses a snapshot, because a thick image would lack the space to be overwritten once. It keeps its
// type and its path when it is sent to another node.
type NoReserveError struct {
	Path string // of the image
	Err  error
}

// Error implements error.
func (e *NoReserveError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *NoReserveError) Unwrap() error { return e.Err }

// Attributes that say how an image is provisioned. An image with neither counts as thick if it is wholly allocated.
const (
	ThinAttribute  = "user.lunar.thin" // takes precedence
	ThickAttribute = "user.lunar.thick"
)
