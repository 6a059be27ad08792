package records

import "math"

// Abilities says what a volume can do. Services ask for an ability, not for a file system or a kind of disk.
type Abilities struct {
	Snapshots bool  // it has snapshots and clones, and so backups and replicas
	MaxImage  int64 // bytes
	// AnyCoordinator means that every node with a path can coordinate it, and does direct I/O meanwhile.
	AnyCoordinator bool
	VerifiesCopies bool // it has copies that can be compared
}

// maxExt4File is the size of the largest file on ext4 with blocks of 4 KiB.
const maxExt4File = 16<<40 - 4096

// Abilities returns what the volume can do.
func (v Volume) Abilities() Abilities {
	a := Abilities{
		Snapshots: v.FileSystem == "xfs", MaxImage: math.MaxInt64,
		AnyCoordinator: !v.Mirrored(), VerifiesCopies: v.Mirrored(),
	}
	if v.FileSystem == "ext4" {
		a.MaxImage = maxExt4File
	}
	return a
}
