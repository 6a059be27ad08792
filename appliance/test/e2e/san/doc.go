// Package san tests two nodes on the kernel's own SCSI and NVMe targets: paths that are deleted or
// queue, reservations, and LUNs that change. The tests make devices and load drivers, so they run
// only in a virtual machine: `make suite NAME=san`.
package san
