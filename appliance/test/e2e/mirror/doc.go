// Package mirror tests mirrored volumes with real daemons and the kernel's md. Each node has a kernel of its own, and
// local disks that lose unflushed writes at a power cut. Hosts write through all servers and read each acknowledged
// write back.
//
// A test is a list of steps on one cluster, and ends at the first step that fails. After each step both copies must
// be current and have equal data, and no node may have lost its session without a fault. Each step starts from that
// state, so a pattern such as RUN=TestFaults/link selects steps.
//
// A pause is the longest write of a host that has one path only, to a server that the fault has spared. The bars are
// for the default lease, which LUNAR_BARS=1 selects. Otherwise the lease is 6 s, or LUNAR_LEASE.
package mirror
