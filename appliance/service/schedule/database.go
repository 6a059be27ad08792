package schedule

import (
	"context"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/backup/dbsave"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

// Databases saves the cluster's database at a destination.
type Databases interface {
	SaveDatabase(ctx context.Context, to, envFile string, encrypt bool, s dbsave.Series) (dbsave.Result, error)
}

// runName returns the noun for one run of a schedule.
func runName(s *records.Schedule) string {
	if s.Task == api.TaskDatabase {
		return "database's copy"
	}
	return s.Task
}

// checkDatabaseSpec refuses what does not fit a schedule's task, as far as TaskDatabase is concerned.
func checkDatabaseSpec(s *records.Schedule) error {
	switch isDatabase := s.Task == api.TaskDatabase; {
	case s.Unencrypted && (!isDatabase || s.Encrypt):
		return invalid("--unencrypted applies only to a database schedule without --encrypt")
	case !isDatabase:
		return nil
	case s.NoHooks || s.Compress:
		return invalid("a database schedule supports neither hooks nor compression")
	case destination.IsNamed(s.To) && !s.Encrypt: // a changed route or DNS server could divert the copy
		return api.Errorf(api.Refused, "the database holds the cluster's keys and secrets, so it must be encrypted for %s",
			s.To).WithHint("use --encrypt; --unencrypted applies only to folders and rclone")
	case strings.HasPrefix(s.To, "rclone:"):
		return checkKeysProtected(s)
	}
	return nil
}

// exposesKeys reports whether a schedule saves the database in clear text although nobody has chosen that.
func exposesKeys(s *records.Schedule) bool {
	return s.Task == api.TaskDatabase && !s.Encrypt && !s.Unencrypted && !strings.HasPrefix(s.To, "restic:")
}

// checkKeysProtected refuses a new destination that exposesKeys. A stored schedule to a folder keeps running, because
// it may make the only copies of the database.
func checkKeysProtected(s *records.Schedule) error {
	if !exposesKeys(s) {
		return nil
	}
	return api.Errorf(api.Refused, "the database holds the cluster's keys and secrets, and %s would get it "+
		"unencrypted", s.To).WithHint("use --encrypt; or --unencrypted, if that destination encrypts or is private")
}

func (a *taskAttempt) saveDatabase(ctx context.Context) error {
	if err := checkDatabaseSpec(a.s); err != nil {
		return err
	}
	policy, err := retention.Parse(a.s.Keep)
	if err != nil {
		return err
	}
	series := dbsave.Series{ID: a.s.ID, Keep: policy, Zone: a.zone, Continues: !a.s.LastOK.IsZero()}
	series.Extra = a.s.Current.Extra
	saved, err := a.deps.Databases.SaveDatabase(ctx, a.s.To, a.s.EnvFile, a.s.Encrypt, series)
	switch {
	case api.CodeOf(err) == api.NotFound && series.Continues:
		return api.Errorf(api.Failed, "%v", err).
			WithHint("mount it on this node; to start over: lunarctl schedule set %s --to %s",
				a.s.Name, terminal.ShellWord(a.s.To))
	case api.CodeOf(err) == api.Unavailable: // a destination that is gone or hangs needs a person
		return api.Errorf(api.Failed, "%v", err)
	case err != nil:
		return err
	}
	a.done, a.warnings = append(a.done, "saved "+saved.File), saved.Warnings
	a.count("deleted %d", saved.Expired)
	return nil
}
