// Package repair runs `lunarctl volume repair` on the volume's coordinator: check, repair,
// defragmentation and TRIM. It holds the volume and reports the progress. The check itself is a
// step of a takeover: see failover.RepairRequest.
package repair
