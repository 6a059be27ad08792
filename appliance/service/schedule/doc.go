// Package schedule runs snapshots, backups, repairs and TRIM at set times (`lunarctl schedule`).
//
// A schedule is one record of the cluster database, changed only by compare-and-swap. One node owns
// it, and only the owner's clock counts. The owner records a run before it works and the result
// afterwards. If it dies in between, the next owner repeats the work, which must tolerate that.
//
// Without clock or I/O:
//   - calendar.go, crontab.go: the times of a schedule
//   - machine.go: who owns a schedule, and when runs begin, are retried and end
//   - pace.go: which runs may expire copies
//   - default_keep.go: the retention that suits a schedule's times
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
// The design is in appliance/docs/development/schedules.md.
package schedule
