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
//
// # Method
//
// appliance/docs/reference/figures.md has the results. `make bench` leaves build/lab/bench, whose flags select rows;
// run it under network.sh. `-targets lunard,lunard=FOLDER` compares two builds, of which the first can need 50 % more
// CPU for large reads. `-loads 'QD32 .* batched' -targets lunard,floor-deep` compares with the minimal C target, which
// has no file system. Without SPDK=, only the goals of redirected I/O are checked.
//
//   - Each round has 0.1 s of warm-up. A ratio is the median of the ratios within each round. fio, tgtd and gotgt run
//     in every fifth round. TCP uses CUBIC.
//   - The data check writes at each block size, depth and number of connections, and compares every byte through the
//     target and in its file.
//   - The batching client sends and receives all ready PDUs in one system call. It negotiates like libiscsi, obeys
//     MaxCmdSN, and fails on any status but GOOD, a residual or missing data.
//   - lunard has one lane, and tgtd its default parameters. SPDK has one reactor, an aio bdev, a first burst of 64 KiB
//     and 32 writes with R2T, and is stopped while others run. It is built with DPDK 22.11.1, because it does not
//     support Debian 12's version.
//   - fio has one io_uring thread with the depth of all connections together. It keeps that depth at the disk, whereas
//     some iSCSI commands are always in transit.
//   - Each profile of an attempted optimization covers 0.5 s, and counts direct polls of the socket as spinning.
//   - fio gets huge pages through GLIBC_TUNABLES, and tgtd and SPDK through a preloaded library.
//   - First writes touch each block of a new image once, at depth 32, for 3 rounds. The disks are in memory, because
//     flushes of a shared disk vary too much. fio uses O_DSYNC, because Lunar's first writes are durable. After a
//     snapshot, the default unit copies 16 times as much as fio; -unit 4096 copies the same amount.
//   - The redirected ratio divides two medians, with the host's congestion control (BBR in the published figures). The
//     published profile includes the turns through the coordinator, and the cores idle for a quarter of it.
//   - `make bench-api` paces 4 KiB I/O at half rate, on disks in memory. Its 100 API clients send 1 % changes. The
//     initiator always has raised priority, because a node's work does not delay a real host. The p99 varies up to
//     tenfold between rounds.
//
// # Rejected optimizations
//
// No variant of redirected I/O gains repeatably; identical variants differ by up to 0.11. The ratios are for 4 KiB
// reads at depth 32, then for 128 KiB reads:
//   - the product: 0.60-0.68, 0.49-0.52
//   - CUBIC between the nodes: 0.63-0.64, 0.47
//   - other receive sizes: 0.60-0.61, 0.47-0.54
//   - other send sizes: 0.60-0.63, 0.52
//   - sending while parsing: 0.58-0.61
//   - delays for larger batches: 0.61-0.67
//   - busy waiting with a deep queue: 0.62-0.68
//   - more timer slack for the Go runtime's monitor thread: 0.64-0.75
//   - combinations: 0.59-0.74, 0.50-0.56
//
// Other ways to submit overwrites under a reflink snapshot reach these shares of the rate without a snapshot, at depth
// 1, at depth 32 and with 8 connections:
//   - IOSQE_ASYNC: 0.77, 0.94, 0.72
//   - one worker per lane: 0.78, 0.96, 0.81
//   - native AIO from one thread: 0.61, 0.95, 0.75
//   - native AIO from the lane: 0.82, 1.08, 0.80
//
// # Aging
//
// `make part NAME=aging-first` runs one part. Reads are medians of 0.5 s rounds: 25 with a goal, otherwise 5.
//
//   - workload keeps the last three snapshots. The image and a fresh twin take turns with 1 MiB reads at depth 4,
//     random 4 KiB reads at depth 32, and snapshots while open and closed.
//   - growth repeats workload at 1 and 10 GiB with proportional writes. The twin has at most 2 GiB. The published
//     figures have 5 rounds.
//   - holes writes into a thin image without snapshots, and takes the highest extent count.
//   - healed ages with reflinks and a 4 KiB unit, then defragments with the default unit under I/O.
//   - beside runs each long operation on 1 GiB with 100,000 extents, and compares commands on other images with their
//     longest time in the preceding second.
//   - first has qemu-img bench write 4 KiB with FUA, once per 64 KiB, to a LUN and by NBD to qemu-storage-daemon. QEMU
//     has a qcow2 overlay with lazy reference counts and O_DIRECT on the same XFS; its fastest aio mode counts. At
//     depth 1 both issue the same seven disk requests, but Lunar inserts an extent where QEMU appends, so its log
//     record has 5 to 12 KiB instead of 1. At depth 32 many writes share a commit.
//   - many exports 25, 50 and 100 clones of a 256 MiB image from two nodes. Each time lasts until every image has
//     answered a read. Memory is that of the new coordinator.
//   - increment backs up 1 GiB after a change of 1 %.
//
// # Goals without a current measurement
//
//   - `make bench-snapshot`: the coordinator's first writes reach 0.8 of fio at depth 32. `make bench-snapshot-direct`
//     adds recalls of grants, without a goal.
//   - `make bench-snapshot-holds`: no command takes 200 ms during snapshots of 130,000 extents.
//   - `make bench-engine`: fio's IOPS at no more CPU from depth 32, and 1.3 times its median latency at depth 1.
//   - appliance/test/redirected: the NBD server reaches 0.8 of qemu-nbd.
//   - e2e/snapshot with LUNAR_IMAGES=20: a snapshot pauses I/O for at most 200 ms.
//   - Suite daytwo: no command takes more than 200 ms.
//   - Suite namespace: pjdfstest and xfstests fail only on the documented differences.
//   - Suite backup: NBD reads at most 2 % for an increment of 1 %.
//   - Suite networks: a silent network pauses I/O for at most 1 s.
//   - Suite trace with LUNAR_TRACE_ROUNDS=20: tracing keeps 0.98 of the IOPS.
//   - Suites repair and fence report a small repair's pause and the time until the guard's proof, without goals.
//
// # Profiles
//
// Huge pages raise fio's 128 KiB reads from 5,064 to 18,944 IOPS (7,457 to 18,791 with registered buffers).
//
// With deep queues, `perf` divides lunard's CPU time as follows, in percent (TCP/disk submission/other kernel/Go/other
// threads):
//
//   - 4 KiB, eight connections: reads 34/31/9/22/4, writes 25/30/12/30/3.
//   - 128 KiB, one connection: reads 67/10/9/10/4, writes 55/13/15/13/4.
//
// # Optimizations for 4 KiB loads on one connection
//
// A separate run of 15 rounds compares the attempted optimizations; differences of 5 % are noise. Each cell gives
// reads, then writes. Profiles are percentages of lunard's CPU time, from `perf record -g -e cpu-clock`.
//
//	Attempt                             IOPS ÷ baseline  ÷ SPDK      CPU ÷ baseline  Profile
//	QD1 baseline                        1                0.96; 0.92  1               61/19/7/6/5; 63/14/7/7/8
//	spin without yielding               1.01; 1.01       0.92; 0.99  0.97; 1.00      56/18/11/7/6; 52/17/7/9/12
//	poll the socket                     1.01; 1.03       0.95; 0.94  0.97; 0.97      62/16/10/4/6; 58/14/9/4/13
//	submit before rearming the receive  0.95; 1.04       0.92; 0.97  1.01; 0.98      55/19/7/8/7; 57/15/8/9/9
//	pin the thread                      0.99; 1.05       0.91; 0.99  0.96; 0.92      57/17/8/8/6; 55/16/8/10/8
//	batched QD32 baseline               1                0.91; 0.94  1               0/36/24/10/26; 0/22/25/10/40
//	always spin                         1.08; 1.01       0.92; 0.97  1.33; 1.35      13/30/20/10/22; 24/17/21/9/26
//	submit before responding            1.03; 1.01       0.91; 0.98  0.98; 1.06      0/34/21/13/30; 0/22/25/11/39
//	respond every 8 completions         1.01; 0.98       0.94; 1.02  0.97; 1.01      0/43/19/9/26; 0/27/24/8/39
//	one response buffer                 0.98; 1.02       0.85; 0.95  1.00; 0.94      0/32/24/12/29; 0/24/24/13/34
//	submit while parsing                1.11; 1.08       0.98; 1.02  1.05; 1.00      0/31/21/14/31; 0/26/27/10/34
//
// CPU time is per command. A profile lists spinning, TCP, disk submission, io_uring and Go.
//
// Only the last attempt gains repeatably: a second run gives 1.05 and 0.99 of SPDK. Lunar uses it for transfers of up
// to 16 KiB.
//
// # Effect of the I/O threads' priority
//
//   - `make bench-api`: raised I/O thread priority multiplies p99 read and write latency by 0.40 and 0.67 beside 500
//     API requests per second, and by 0.30 and 0.39 beside busy loops. The p99 varies up to tenfold between rounds.
//   - `make suite NAME=cluster RUN=TestSaturatedLanes`, worst milliseconds at normal and raised priority: lease renewal
//     129, 235; lease age 523, 731 (goal 1,000); garbage collection pause 13, 57 (goal 100).
//
// # Profile of redirected I/O
//
// For 4 KiB reads, system calls take 63 % of the I/O threads' time and encryption takes 11 %.
//
// # Further results of aging with reflink snapshots
//
//   - At 1 and 10 GiB, sequential reads reach 0.74 and 0.88, and random reads 0.85 and 0.99. Snapshots respond within
//     10 and 45 ms, and complete within 0.7 and 6.9 s.
//
//   - A thin image without snapshots reaches 9,200 extents per GiB.
//
//   - Defragmenting the image with 4 KiB units takes 57 s, and its longest I/O takes 0.3 s.
//
//   - Long operations on 100,000 extents delay other images by 125 ms (goal 200).
//
//   - After a 1 % change, a backup reads 0.99 % for aligned 64 KiB runs (goal 2), 1.98 % for unaligned runs and 14.9 %
//     for scattered blocks.
//
//   - 100 aged 256 MiB images take 2.6 s to open, 1.9 s to move, 1.5 s to fail over, and 186 MiB. These costs are 4.6,
//     3.5, 3.3 and 1.4 times those of 25 images (goal 5), and 1.6, 3.2, 11.8 and 1.3 times those of fresh images.
//
// # The bound at depth 1
//
// At QD1, wake-ups and the disk dominate: even a minimal C server writes only 1.08 and 1.27 times as fast as tgtd.
//
// # Huge pages
//
// Huge pages make a 128 KiB transfer one disk segment instead of up to 32.
//
// # Reflink aging of 2 GiB by allocation unit
//
// These figures use `SNAPSHOT_FORMAT=reflink`. The table's goals do not apply to the 4 KiB unit.
//
//	Measure                                  Goal             Default unit  4 KiB unit  Then defragmented
//	extents per GiB                          16,384           16,384        157,164     0.5
//	three snapshots ÷ image size                              2.12          0.22        1.15
//	sequential reads ÷ fresh                 0.85             0.74–0.83     0.36        0.93
//	the same with fio                                         0.79–0.89     0.19        1.09
//	random reads ÷ fresh: libiscsi, batched  0.9              0.97, 1.00    0.99, 0.92  0.98, 0.99
//	snapshot response, ms                    500              9–12          9
//	snapshot completion, s                                    1.1–1.3       10.5
//	first writes per second: QD1, QD32       QEMU's 744, 359  763, 4,602    992, 6,966
//
// # fio under a reflink snapshot
//
// fio's overwrites keep 0.75 of their rate with io_uring, and 0.98 with native AIO.
package main
