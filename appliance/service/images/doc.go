// Package images lists, creates, clones, resizes, renames and deletes the images on a volume
// (`lunarctl image`). reserved.go names the paths that Lunar keeps for itself. Snapshots are in
// package snapshot, and imports and exports in package transfer. recovered.go puts back the images that a repair has
// moved to lost+found.
//
// Where an image's settings and attributes are stored, and why, is explained in appliance/docs/development/volumes.md.
package images
