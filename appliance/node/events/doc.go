// Package events records what happens on a node: in its own log, in the cluster's operation log
// (`lunarctl log`), and in counters for the metrics. A failure to record never fails an operation.
// Sources that may be frequent pass a RateLimit first.
//
// An event has the severity of its kind (severity.go), unless its source states another for the outcome.
//
// It also keeps the audit log (`lunarctl log --audit`). The caller runs Recorder.Run, and calls
// Recorder.Flush before it closes the database.
package events
