// Package maintenance works on a mounted file system as a whole, while its images are in use. Nothing here moves or
// frees a block of an image, so it needs no recall and takes no lock.
//
//   - check.go: online checks, and the estimate for an offline check
//   - space.go: growing, and discarding the free blocks
//   - device_users.go: what a range of the device belongs to
package maintenance
