// Package qcow2 writes and reads the files of a backup as streams, so that they pass through a pipe
// and need no local copy. They are qcow2 images of version 3, in a fixed order:
//
//	header, with the backing file's name   one cluster
//	L1 table, L2 tables
//	refcount table, refcount blocks
//	data                                   by ascending offset in the guest
//	trailer                                512 bytes that QEMU ignores: "LUNARSUM", then the XXH64
//	                                       of the file's name and of everything above
//
// Clusters have 4 KiB, so that an increment holds no more than the blocks that changed. The Decoder
// reads only what the Encoder wrote: a file that another program has changed counts as damaged.
//
// In a compressed file each cluster of data is one zstd frame, and the frames follow each other without
// gaps. Its clusters are larger, unless that would hide parts of the backing file.
//
// The trailer verifies only a whole file. A RandomReader needs Checksums, which are stored apart: release 0.8 derives
// a file's length from its tables, and would call a longer file damaged.
package qcow2
