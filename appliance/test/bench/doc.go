// Command bench compares lunard's iSCSI target with Debian's tgtd (aio and rdwr, both bypassing the
// page cache), the embedded gotgt and, optionally, SPDK's iscsi_tgt. All get the same two clients,
// libiscsi and one that batches, and a file of the same size, each on its own XFS and loop device on
// one disk. Each must first pass a check of its data. The targets and fio, on lunard's file, take
// turns in each round, and the results are medians over the rounds. It then compares allocating
// writes with fio on the same kind of file system. All have their buffers in huge pages.
//
// It prints a row per workload and target (IOPS, their share of fio's, p50, p99, CPU seconds per
// 100,000 commands), then the ratios. It exits 1 if lunard has fewer IOPS than SPDK in a row. CPU time
// is that of the target's process with all its threads; it excludes the kernel's work for the loop
// device.
//
// With -growth it measures lunard alone, with 1, 100 and 1,000 LUNs and sessions.
//
// With -snapshot it measures a cluster of two nodes: first writes against fio on the volume's own
// XFS, or the longest command while snapshots of a fragmented image are taken and deleted.
//
// "bench aging" is the suite of that name, with flags of its own (aging*.go): images after many
// snapshots beside fresh ones. Each row of agingParts starts its own nodes and fills a figureTable.
package main
