// Package device accesses a back-end LUN, the block device under a volume. It opens the device for
// direct I/O, identifies it by WWID instead of its name under /dev, and reports its content and its
// users.
//
// A Device's descriptor is opened with O_DIRECT: buffers, offsets and lengths are multiples of
// LogicalBlock. The caller closes the Device after every use of its descriptor has ended. The
// package neither formats nor mounts; it only reports whether that is safe.
//
// Reservations issues persistent reservation commands to a LUN over all its paths. The caller
// decides which node to fence, and when.
//
// # Files
//
//	device.go, use.go            opening, I/O, claims and users
//	wwid.go, find.go, survey.go  identities and the search for devices
//	probe.go                     signatures of content
//	multipath.go, latewrites.go  multipath maps; how long the kernel may retry a write
//	reservation*.go              reservations by ioctl, SG_IO and NVMe commands
package device
