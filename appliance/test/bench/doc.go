// Command bench compares lunard with tgtd, SPDK's iscsi_tgt, fio and other programs, on a local disk and on a disk
// with 1 ms of latency. Each target has its own XFS and loop device.
//
//   - rows.go is the table of loads, peers and goals. A row's method (methods.go, tools.go, read_cache.go) prepares
//     and times one run.
//   - compare.go selects the rows and lets their sides take turns. bars.go judges the goals, and table.go prints.
//   - targets.go starts the targets of a section, and slowdisk.go serves the slow disk.
//   - client/ has the two initiators: libiscsi, and one that batches its system calls.
//
// The exit status is 0 if every goal that could be checked is met, 3 if a goal is missed, and 1 if a row has failed.
//
// With -growth it measures lunard alone, with 1, 100 and 1,000 LUNs and sessions.
//
// With -snapshot it measures a cluster of two nodes: first writes against fio on the volume's own
// XFS, or the longest command while snapshots of a fragmented image are taken and deleted.
//
// "bench aging" is the suite of that name, with flags of its own (aging*.go): images after many
// snapshots beside fresh ones. Each row of agingParts starts its own nodes and fills a figureTable.
//
// appliance/docs/development/benchmarks.md has the settings of each benchmark, and reference/figures.md the results.
//
// # Rejected for 4 KiB loads on one connection
//
// Differences of 5 % are noise. At depth 1:
//   - Spinning without yielding: no gain.
//   - Polling the socket directly: no gain.
//   - Submitting to the disk before rearming the receive: no gain.
//   - Pinning the thread to a CPU: no gain in IOPS.
//   - Spinning only for the disk, or only for the next command: fewer IOPS.
//   - Omitting the system call after a spin that needs none: no gain.
//
// At depth 32 with the batching client:
//   - Always spinning: at most 8 % more IOPS for a third more CPU per command.
//   - Submitting to the disk before responding: no gain.
//   - Responding after every 8 completions: no gain.
//   - One buffer for all responses: no gain.
//   - Waiting for a quarter or half of the completions, with a timer: no less CPU time.
//   - No early submission: a gain in CPU time within the noise.
//
// # Rejected for redirected I/O
//
// The ratios of identical builds differ by up to 0.11, and no variant gains more than that repeatably:
//   - CUBIC between the nodes: no gain.
//   - Other receive or send sizes: no gain.
//   - Sending while parsing: no gain.
//   - Delays that form larger batches: no gain.
//   - Busy waiting with a deep queue: no gain.
//   - More timer slack for the Go runtime's monitor thread: a gain within the noise.
//   - Combinations of these: a gain within the noise.
//
// # Rejected for overwrites under a reflink snapshot
//
// XFS refuses io_uring's non-blocking attempt on a file with the reflink flag, so each write goes to a worker thread.
//   - IOSQE_ASYNC, which skips that attempt: no clear gain.
//   - One worker per lane: one locked file or one flush would delay the writes of all LUNs.
//   - Native AIO from one thread: no gain, and slower at depth 1.
//   - Native AIO from the lane: faster, but all of the lane's LUNs would wait for a clone, the log or a dead path.
package main
