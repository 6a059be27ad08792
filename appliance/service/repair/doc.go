// Package repair runs `lunarctl volume repair` on the volume's coordinator: check, repair,
// defragmentation and TRIM. It holds the volume and reports the progress. The offline check is a
// step of a takeover (see failover.RepairRequest), and estimate.go predicts its pause. online.go
// checks a mounted volume instead, on request and if possible.
package repair
