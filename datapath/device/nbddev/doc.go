// Package nbddev manages legs: the kernel's nbd devices through which md reaches the copies of a mirrored volume.
//
// A leg never fails a request by itself (FailClosed in package gate). A request ends only with the gate's answer or
// with [Leg.Disconnect], even if the gate has died. A leg reports no write cache, so it sends neither flushes nor FUA.
//
// # What can block
//
// [Create] and [List] do not wait for a leg's I/O. [Leg.Disconnect] waits for a gate that lives but does not read. The
// kernel runs these netlink commands under a lock of all generic netlink, so a command that hangs there also stops
// Create and Disconnect for every other leg. That is why a leg cannot be resized: on Linux 6.12, the command would wait
// for the requests in flight, and lock out the Disconnect that could end them.
//
// No function opens a leg. Opening, reading, closing and on Linux 6.12 changing an attribute of its queue can all wait
// for the gate, and no signal ends that wait. The gate's own process must therefore do none of these.
//
// # Other readers
//
// The first open after Create makes the kernel look for a partition table, so the gate must already be serving.
// Only the module's parameter max_part turns that off, and it would affect the machine's other nbd devices.
// The scan only reads, and finds nothing in XFS.
//
// A leg ends with md's superblock, so udev would run blkid on it and then let mdadm assemble it behind the
// coordinator's back. 59-lunar-legs.rules prevents that, and with it the activation of LVM. Commands that scan all
// devices, such as lvs or blkid, may still read a leg, and wait while its I/O is held.
//
// On Linux 6.1, the module nbd is not loaded on demand, and works only in the initial network namespace.
package nbddev
