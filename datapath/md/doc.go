// Package md reads and writes the metadata of the kernel's md RAID1, and runs the arrays of mirrored volumes. It
// decides nothing: package gate has the rules that say which copies to assemble, add and remove.
//
// # Layout
//
//	| data | free | bitmap, 256 KiB | superblock, 4 KiB | bad-block log, 4 KiB | unused, 128 KiB |
//	0      Size   ≥ Room                                                       LegSize           disk size
//
// This is md's metadata 1.0 on a leg that ends before the disk does. It lies within what was DRBD's activity log, so a
// mirror of 0.8 keeps its data, and DRBD's superblock and bitmap survive Format. Disks may differ in size, and the
// array can grow up to the smallest Room while it runs. A disk that has grown itself needs CopyMetadata.
//
// The array's UUID and name follow from the volume's ID. A copy's device UUID is its disk ID and a constant.
//
// # Beside other users of md
//
// The package uses sysfs and three ioctls, and needs no mdadm. It writes to /sys/devices and to
// /sys/module/md_mod/parameters/new_array, and changes no setting that other arrays share. Arrays are named
// md_lunar_…, and the kernel chooses their minors. Where mdadm is installed:
//
//   - A bare disk is never assembled, because neither blkid nor mdadm finds the superblock there. They see a plain file
//     system. Package device knows the place, so that Lunar does not mount a bare copy.
//   - A leg does show the superblock. While it is a member, md holds it exclusively. Before and after, the udev rules
//     of package nbddev keep mdadm away. If mdadm does take a leg, Assemble and Add fail with EBUSY.
//   - udev opens an array briefly, for which Stop waits. It also starts mdadm's monitor, which reports failed members.
//   - mdadm's timer may start a check of an idle array. That is harmless, and every change of the array ends it.
//
// To inspect a copy with mdadm, attach the disk's first LegSize bytes to a loop device.
//
// # Files
//
//	layout.go, superblock.go, format.go              the metadata
//	bitmap.go, bits.go, badblocks.go                 its bitmap and its bad-block log
//	array.go, followers.go, members.go, sync.go      changes of an array
//	stall.go                                         a resync that Linux 6.12 cannot finish by itself
//	status.go, watch.go                              its state
package md
