// Package drbd mirrors a disk to another node with the DRBD 8.4 of the Linux kernel.
//
// The stack on each node is
//
//	the front (device-mapper) → /dev/drbdN → the local disk
//
// A secondary cannot be opened, a primary that is open cannot be demoted, and /dev/drbdN has no
// identity. Programs therefore open the front, which has the same identity on all nodes and fails
// all I/O except between [Resource.OpenFront] and [Resource.Abandon].
//
// The package decides nothing: its caller knows which copy is current. A primary that loses its peer
// freezes its I/O until the function given to [ListenHelper] allows it to go on alone. It cannot reconnect
// before that, because a handshake with a frozen primary can crash the kernel (port.go).
//
// A flush that the local disk completes during such a freeze never completes in DRBD 8.4, because the thaw wakes only
// the requests in the transfer log, which has no empty flushes. The file system then hangs until a reboot. So a copy's
// disk must not need flushes, and the front keeps them from DRBD. If the disk does report a write cache later,
// flushes pass, since a hang is better than a loss of data.
//
// DRBD is configured by drbdsetup and drbdmeta, whose interface DRBD 9 also offers. Program starts
// count towards a failover, so states come from /proc/drbd and the front is driven by ioctls. Only one
// process at a time may configure a resource; others may call Disconnect and Abandon.
package drbd
