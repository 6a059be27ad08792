// Package mirror keeps a volume on the local disks of two nodes, or of three while a disk is replaced.
//
// Every node opens the volume's front, a device-mapper device with one identity. On the coordinator, the front leads to
// an md RAID1 array of the copies. Elsewhere it fails all I/O, so the node redirects and cannot read a stale block.
//
// Package gate has the guarantees and the numbered rules, and package raid the coordinator's decisions. This package
// connects them to the node. The design is in appliance/docs/development/mirrors.md.
//
// # Files
//
//	host.go, process.go, kernel.go   a node's keepers, its gate process, and the kernel's modules
//	keeper.go                        the steps for one volume
//	disk*.go, eject.go               this node's disks, and their release after an eject
//	term.go, gates.go                the array of a term, and its legs
//	offline.go                       the choice of a copy while the volume has no coordinator
//	guard.go, leftovers.go           the teardown after lunard was killed
//	create.go, grow.go, verify.go    what administrators ask for
//	conversion.go                    the conversion from DRBD's format
//	report.go                        the state of the copies
package mirror
