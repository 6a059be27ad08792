// Package vdisk serves a file as a virtio disk to a user-mode Linux, by the vhost-user protocol.
//
// Each kernel has a Disk of its own, also if they share the file, so a Disk is one machine's path
// to a LUN. It can fail all I/O or one, have a bad sector, pause, be slow, or hold one I/O back while others pass it.
// The disk that user-mode Linux has built in can do none of these, since it serves one I/O after the other.
//
// A write is in the file when it is answered, so a flush has nothing to do. What is held back when
// the kernel ends never happens.
package vdisk
