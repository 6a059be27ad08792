// Package diskfile imports and exports disk images in the formats raw, qcow2, VHD, VHDX and VMDK.
// It identifies a file itself (inspect.go) and converts it with qemu-img (qemu.go). Raw images can
// also pass through a pipe (stream.go).
//
// Files are untrusted: an image can name other files as the source of its content. Inspect refuses
// such images. If the kernel has Landlock, qemu-img can also open only the image and the system's
// files, and no TCP connection (sandbox.go).
//
// Errors are *api.Error: they say what is wrong with the file, and what to do.
package diskfile
