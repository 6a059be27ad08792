// Package roles makes the decisions of a replica at one site: when a point is taken, sent, accepted and
// deleted, and when the site takes the images over or gives them up. It starts no goroutine, and does its
// I/O through the interfaces in engine.go, so a simulation runs this very code.
//
// An Engine has three kinds of entries, which may all run at once, on any nodes:
//
//   - Step is one turn of the replica's loop (step.go, send.go, verify.go, reclaim.go).
//   - Hello, Offer, Commit, Yield and Compare answer the other site (answers.go, compare.go, messages.go).
//   - Run, Failover, Release and DeletePoint are an administrator's commands (commands.go, failover.go, abort.go).
//
// access.go decides what the nodes of a site offer to hosts, so that no host writes to both sites.
//
// The entries meet only in the record, by compare-and-swap. Whatever changes the volume is named in the record
// first, by a name that is never used again. So a step that is repeated, or runs late, does no harm.
//
// No write is lost, because
//
//   - nothing that arrives is written to an image: a standby has only points;
//   - images are given up only by becoming a point;
//   - a point expires only if a whole point at this site descends from it (lineage.go, expiry.go), or, on a full
//     primary, if the images do (reclaim.go);
//   - a point that the record does not know is adopted, never deleted (survey.go).
//
// Terms and stale primaries are explained in appliance/docs/development/replication.md.
package roles
