// Package extentmap has the kernel read the extent maps of files. XFS needs seconds or minutes for the map of a
// fragmented file, and locks the inode meanwhile: see filesystem.ExtentMap.
//
//   - reader.go: the reads, and how a handover stops them
//   - callers.go: waits for readers of a file, and for changes of the namespace
//   - inspection.go: checks of the file system, which read maps too
//   - progress.go: for how long a read counts as progress
//
// Its invariants:
//
//   - MapBeforeUse: a read runs on a goroutine of its own, and whoever needs the map waits for it with no lock and no
//     range held.
//   - A read begins only under NamesMu. So a caller that holds NamesMu and finds no read of a file can link, rename or
//     remove that file without blocking.
//
// The design is in appliance/docs/development/large-images.md.
package extentmap
