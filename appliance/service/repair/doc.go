// Package repair runs `lunarctl volume repair` on the volume's coordinator: check, repair,
// defragmentation and TRIM. It holds the volume and reports the progress. The offline check is a
// step of a takeover (see failover.RepairRequest), and estimate.go predicts its pause. online.go
// checks a mounted volume instead, on request and if possible.
//
// # The estimate of a pause
//
// The estimate can miss the last minute's changes. It is too low on a busy CPU, and can be too high on a busy disk or
// with 32 or more allocation groups. Without an estimate, as on ext4, the check starts anyway.
//
// # The online check
//
// A locked image's I/O through the coordinator waits about 10 s per million extents at 1 ms. In a locked group,
// allocations and writes to images with snapshots wait. Direct I/O from other nodes continues. The check cannot
// distinguish damaged metadata from a bad sector.
package repair
