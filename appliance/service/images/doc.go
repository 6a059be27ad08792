// Package images lists, creates, clones, resizes, renames and deletes the images on a volume
// (`lunarctl image`). reserved.go names the paths that Lunar keeps for itself. Snapshots, imports
// and exports are in package backup.
package images
