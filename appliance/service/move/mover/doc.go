// Package mover carries out the moves of images that the database lists. The coordinator of a move's source
// runs it, and its successor goes on.
//
// A point is a file of the source that no longer changes: a snapshot of the image, or a clone that the move has
// made. Its copy is a clone of an earlier point's copy plus their difference, so the copies share what the points
// share, and each attempt continues from those that are complete. The last difference is that of the image itself.
// Package swap keeps that copy up with the writers, and makes it the image. A move has these files below
// protocol.MoveFolder/ID:
//
//	at the source       TIME                its clone of the image
//	at the destination  ATTEMPT/copy-FILE   the complete copy of a point
//	                    ATTEMPT/step        the copy that is being made; the move's record tells how far
//	                    ATTEMPT/image       the copy of the image, until it gets its name
//
// Each attempt renames the folder of the last, which the coordinator refuses while a node has a file in it open.
// So no late write of an earlier attempt reaches a later one.
//
//   - service.go, sweep.go: which moves run here; what is left of others
//   - task.go, stall.go: one move's attempts, its record, and when it is given up
//   - attempt.go, work_folder.go: the volumes and files of an attempt
//   - points.go, copier.go, window.go: copying
//   - verify.go: a second measure of each copy, before the source is given up
//   - arrive.go, metadata.go: from the last point to the swap
//   - finish.go: after the swap, or instead of it
//
// # Space and cleanup
//
// A clone makes the hosts' writes allocate new blocks. On ext4, and when less than twice the reserve is free, a move
// therefore reads the image itself, and starts over after a takeover.
//
// Until the swap, the copy is hidden under its new name, so that no backup mistakes it for the image. The old file is
// deleted after the swap's transaction, and a snapshot once the destination lists it. A failed move deletes its copy
// only while the source still has the image, because a restored database may not know of a swap. For the same reason,
// the old file is marked as superseded right after the swap.
//
// An image that is open in /ClusterStorage is not moved, because the program could not follow it to its new path.
//
// An unthrottled move keeps up to 32 MiB in flight.
//
// # After the swap
//
// In the state finishing, hosts already use the destination, and only snapshots remain to be copied, in addition to the
// two active moves. Canceling then requires --force. Canceling, a full destination or a late obstacle leaves uncopied
// snapshots on the source.
package mover
