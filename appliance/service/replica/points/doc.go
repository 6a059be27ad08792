// Package points keeps a replica's points on its volume.
//
// A point is some snapshots and a manifest, which names their files by ID and gives each image a key, a path
// and its setup. The manifest is written when the snapshots are finished, and never changes. A replica has
// these files below protocol.ReplicaFolder/ID:
//
//	points/STORED       the manifest of a point
//	work-RANDOM/KEY     the images that are being received, or that equal the last point
//	seed/SUM            an image from a backup, by the sum of its path
//	plans/STORED        what a release will move
//	release-STORED/KEY  the images that it has moved, until they are a point
//	left                the images and targets that the last release has taken away
//	record              the replica's settings and pins, for a cluster that adopts the volume
//	promoted/TERM       marks a promotion as done; TERM.warnings says what it has left out
//	tmp/RANDOM          a file that has no name yet
//
// The other site names no file: it chooses only keys, and paths that a promotion may create.
//
//   - take.go, capture.go, snapshots.go: a point from the live images
//   - send.go: a point as the source of a transfer
//   - receive.go, work.go, reserve.go, seed.go: a point from the other site
//   - release.go, promote.go, targets.go, test_clones.go: from images to a point, and back
//   - manifest.go, stored.go, list.go, marks.go, files.go, open_files.go, recovered.go: what all of these use
//
// The design is in appliance/docs/development/replication.md.
package points
