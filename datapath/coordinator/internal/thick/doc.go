// Package thick keeps snapshots and clones from failing the writes to thick images.
//
// After a snapshot of either format, overwriting an image once takes as much space as the image has. With
// the coordinator's option ProtectThick, a write to a thick image still does not fail for lack of that space. The
// snapshots of users are covered by the snapshot reserve, a file of unwritten blocks. Lunar's own snapshots are given
// up instead (shortage.go), unless they have to be kept. The reserve covers those, and clones, too (kept.go).
//
//   - ReservedOrRefused: when a user's snapshot of a thick image is taken, the reserve has the size of all thick images
//     with such snapshots. An image that only looks thick, as those of release 0.8 do, is included if there is ample
//     room.
//   - DrawnLast: the reserve is released in small steps, and only after a write to such an image has found the volume
//     full.
//   - FloorIsTheirs: while there is a reserve, other images cannot allocate the volume's last free blocks. A step is
//     smaller than that floor, so they get nothing of it. Only the two partial blocks at the ends of an unmap
//     are exempt.
//   - SavedOnce: before the reserve is drawn on, a chain stops saving what an earlier term has saved.
//
// The file has no content, and the only state is its size and the list of cloned images. So a power cut or a lost file
// can cost the promise until the next snapshot or clone, but never data.
package thick
