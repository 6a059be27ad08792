// Package events records what happens on a node: in its own log, in the cluster's operation log
// (`lunarctl log`), and in counters for the metrics. A failure to record never fails an operation.
// Sources that may be frequent pass a RateLimit first.
//
// It also keeps the audit log (`lunarctl log --audit`). The caller runs Recorder.Run, and calls
// Recorder.Flush before it closes the database.
//
// # What the cluster log summarizes
//
// The cluster log summarizes simultaneous state changes beyond four volumes per node, and records each kind of network
// failure for up to three peers per minute.
//
// # The audit log
//
// Separately from events, the audit log keeps 2 MiB (about 10,000 entries) each of successful token calls, other
// successful calls, failed calls, and calls blocked with 401 or 429. A node records 60 blocked calls a minute and
// counts the rest. Entries reach the journal when the call ends, and the cluster about a second later. Without quorum,
// 4,096 per category wait in memory.
package events
