// Package schedule runs snapshots, backups, repairs and TRIM at set times (`lunarctl schedule`).
//
// A schedule is one record of the cluster database, changed only by compare-and-swap. One node owns
// it, and only the owner's clock counts. The owner records a run before it works and the result
// afterwards. If it dies in between, the next owner repeats the work, which must tolerate that.
//
// Without clock or I/O:
//   - calendar.go, crontab.go: the times of a schedule
//   - machine.go: who owns a schedule, and when runs begin, are retried and end
//   - problem.go: what needs a person
//   - series.go: which snapshots are a schedule's own, and which of them expire
//
// Around them:
//   - service.go, spec.go, destination.go: the API's calls and their checks
//   - runner.go: the loop that drives the machine on each node
//   - tasks.go, backup.go, verify.go, hooks.go: the work
//   - ages.go, coverage.go: how old the backups of images are, and what a status says about that
//   - clock.go, zone.go: the time and the default time zone
//
// # Clock steps
//
// The running node's clock counts, normally the coordinator's. Setting it back by up to 2 hours repeats no run; after a
// larger step, the schedule follows the new time.
//
// # Database backups
//
// Each run writes and verifies cluster_database-ID/TIME-NUMBER.db, readable only by root if the file system supports
// modes, and deletes the previous file if it is damaged.
//
// # Retries
//
//   - Failed runs are retried after 1, 4, 16 and 64 minutes, except checks, repairs, verifications that found damage,
//     and runs that met a damaged inode. A retry saves only the missing images, unless a backup's node restarted or
//     changed.
//   - If a node dies, another node completes the run, within five attempts in total. A backup may add an extra point.
//   - A busy or offline volume is retried at least every 10 minutes.
//
// # Overdue backups
//
// A backup is overdue after the next run, but no sooner than an hour and no later than two days. A new image counts
// from the last run before its creation. Manual backups to the same destination count, and damaged copies do not.
// Exemptions follow renames. New exemptions and mappings affect alerts within five minutes.
package schedule
