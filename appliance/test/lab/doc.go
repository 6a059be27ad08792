// Package lab starts the real parts for the end-to-end tests, `make run`, `make conformance` and
// `make bench`: loop devices (loop.go), network namespaces (network.go), nodes (lunard.go),
// clusters (cluster.go) and their faults (fault.go), kernels of their own for nodes (own_kernel.go),
// a long line between two networks (link.go), other targets (peers.go) and initiators (initiator.go).
//
// A Lab owns one folder and everything that was started in it. The caller must call Close, which
// releases everything in reverse order. If the caller dies first, the kernel kills the processes
// (PR_SET_PDEATHSIG) and detaches the loop devices (LO_FLAGS_AUTOCLEAR). The package needs root.
//
// On the host's kernel, the lab refuses to freeze or isolate a coordinator, because a late guard would leave one disk
// mounted twice. Kill and PowerOff are safe: the guard's proof or the cut path ends the old mount's writes.
//
// With OwnKernels, the test process serves the disks, so each node's path has its own faults. Lab.KernelHost boots a
// kernel for a host, and Host.StartInitiator runs the real udevd, iscsid and multipathd there.
//
// With Mirror, each node has local disks instead of the LUN (mirror.go), which lose unflushed writes at a power cut. md
// and nbd run only in the nodes' own kernels, and lunard has to load them. So does DRBD, for the programs of 0.8.
//
// Nodes record their API calls, without secrets, in the file LUNAR_API_RECORD. Package apicheck validates all answers
// and accepted requests against the OpenAPI description. Nodes under systemd or on the bootable image do not record.
//
// # Environments
//
//   - Network namespaces with loop devices serve most tests. All nodes except the coordinator redirect their I/O.
//   - User-mode Linux allows direct I/O, with one kernel (`make direct`) or a kernel per node (`OwnKernels`). It runs
//     Linux 6.1 on one x86-64 processor, without eBPF heartbeats or the ALUA handler. The tests raise the machine's
//     `vm.max_map_count` until the next reboot.
//   - QEMU (`make beneath`) provides other kernels, two processors, BTF, LIO and the bootable image. In the rolling
//     update test, the emulated machines' clocks run at a third of real time.
//
// The disks of user-mode Linux have no reservations. With ClusterConfig.Caches they lose unflushed writes at a power
// cut (write_cache.go). No test disk has true FUA. The disk error sweeps tear no aligned 4 KiB block.
package lab
