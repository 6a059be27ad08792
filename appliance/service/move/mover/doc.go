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
// The design is in appliance/docs/development/moves.md.
package mover
