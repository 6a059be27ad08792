// Package vdisk serves a file as a virtio disk to a user-mode Linux, by the vhost-user protocol.
//
// Each kernel has a Disk of its own, also if they share the file, so a Disk is one machine's path
// to a LUN. It can fail all I/O or one, have a bad sector, pause, be slow, or hold one I/O back while others pass it.
// The disk that user-mode Linux has built in can do none of these, since it serves one I/O after the other.
//
// A write or a discard is in the file when it is answered. Without a Cache it is then durable. With one, a power cut
// can undo it until a flush through any Disk of that file. What is held back when the kernel ends never happens.
//
// Virtio has no FUA, so Linux sends a write and then a flush. The disk offers no write-zeroes command, so Linux sends
// ordinary writes.
package vdisk
