// Package filesystem formats, mounts, checks and repairs the XFS or ext4 file system of a volume,
// and wraps the system calls that the coordinator makes on it. It knows nothing of terms or grants.
//
// A Mount is detached: it is in no mount namespace, and only this process's descriptors reach it.
// Paths are resolved beneath its root, without symbolic links or other mounts. Images are opened
// with O_DIRECT, because other nodes write to their blocks without this node's page cache.
//
//   - format.go, check.go, unreadable.go: mkfs; the check and repair tools; bad sectors in metadata
//   - check_estimate.go, scrub.go, xfs_survey.go: how long a check would take; the online check of XFS
//   - mount.go, superblock.go: mount, shutdown and unmount; which devices are accepted
//   - log_replay.go, log_origin.go: keeping the log short, for a fast failover; noticing that it was discarded
//   - grow.go, features.go: growing while mounted; which kernels can mount an XFS
//   - open.go, path.go, change.go: opening, listing, renaming and removing files
//   - identity.go, attributes.go, xattr.go: a file's permanent ID; which files can be images; extended attributes
//   - io.go, sync.go: reads and writes; syncs that notice a failed log
//   - extents.go, reflink.go, trim.go: FIEMAP, shared blocks, FITRIM
//   - find_data.go: a second way to tell data from holes, without FIEMAP
//
// The caller ensures that no other node has the device mounted, orders conflicting changes, closes
// all files before Unmount, and keeps the Device open until then.
//
// A failed read of extents must never pass for a hole; appliance/docs/development/snapshots.md explains the second
// check.
//
// # Tools
//
// e2fsck writes through the page cache, which could be flushed after the next coordinator has mounted the volume. Where
// FUSE is available, e2fsck therefore gets a file of package asfile, which writes with direct I/O and stops at the
// first error.
package filesystem
