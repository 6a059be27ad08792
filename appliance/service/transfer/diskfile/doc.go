// Package diskfile imports and exports disk images in the formats raw, qcow2, VDI, VHD, VHDX and VMDK.
//
// Import (import.go) takes a file through these steps, and stops at the first that refuses it:
//
//  1. It joins chunks (chunks.go), unpacks (unpack.go), and finds the disks of an OVA (tar.go, ovf.go, manifest.go)
//     or the extents of a descriptor (descriptor.go). Each gives a fileContent (content.go).
//  2. It identifies the format (inspect.go), and proves that the file holds all to which its tables point
//     (tables.go and a file per format; rawdisk.go). qemu-img would read zeroes in place of what is missing.
//  3. qemu-img checks and converts it (qemu.go). It reads what is no plain file by NBD (serve.go).
//
// In lunard, the windows of decoders and the spans of decoded disks draw on the node's budget (memory.go).
//
// Raw images can also pass through a pipe (stream.go).
//
// Files are untrusted: an image can name other files as the source of its content. Only files that
// belong to it are opened (folder.go), and never by qemu-img. If the kernel has Landlock, qemu-img can
// open only the image and the system's files, and no TCP connection (sandbox.go).
//
// Errors are *api.Error: they say what is wrong with the file, and what to do.
//
// # Truncated files
//
// Step 2 cannot be left to qemu-img, whose check passes many truncated files. A raw disk has no tables of its own, and
// is measured against its partition table or file system. Only compressed content needs a temporary copy.
package diskfile
