package server

import (
	"path/filepath"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

// A destination is a path or a program's address that root uses. A browser gets those of the schedules, as a
// token does, the named destinations, and the folders that root has put into Options.BackupRoot.

// needsRoot is the refusal for a browser. The pages show the command for it.
func needsRoot(what string) *api.Error {
	return api.Errorf(api.Forbidden, "%s is not available in the console", what).
		WithHint("run lunarctl as root on a node").WithReason(api.NeedsRoot)
}

// checkConsoleUse refuses the destination of use unless it is named, an offered folder, or a schedule has it on
// that node. What is written there must be encrypted if a schedule's backups are.
func (c *checkedRequest) checkConsoleUse(use api.ScheduleSpec) error {
	all, err := c.s.o.Schedules.Schedules(c.r.Context())
	if err != nil {
		return err
	}
	offered, _ := destination.FoldersIn(c.s.o.BackupRoot) // a root that cannot be read offers none
	known := use.EnvFile == "" && (destination.IsNamed(use.To) ||
		slices.ContainsFunc(offered.Folders, func(f api.BackupFolder) bool { return f.Path == use.To }))
	writes, encrypts := use.Task == api.TaskBackup, false
	for i := range all {
		s := &all[i]
		if filepath.Clean(s.To) == filepath.Clean(use.To) {
			encrypts = encrypts || s.Task == api.TaskBackup && s.Encrypt
		}
		known = known || s.To == use.To && s.EnvFile == use.EnvFile && (s.Node == "" || s.Node == use.Node) &&
			(s.Task == api.TaskBackup || s.Task == api.TaskVerify && !writes)
	}
	switch {
	case !known:
		return needsRoot("a destination that is neither in web.backup_root nor used by a schedule on that node")
	case writes && encrypts && !use.Encrypt:
		return needsRoot("an unencrypted backup to a destination with encrypted backups")
	}
	return nil
}

func (c *checkedRequest) checkConsoleRead(from, envFile string) error {
	return c.checkConsoleUse(api.ScheduleSpec{Task: api.TaskVerify, To: from, EnvFile: envFile, Node: c.s.o.Version.Node})
}

func consoleListing(c *checkedRequest) error {
	return c.checkConsoleRead(c.r.FormValue("from"), c.r.FormValue("env_file"))
}

func consoleVerify(c *checkedRequest, r api.VerifyBackup) error {
	return c.checkConsoleRead(r.From, r.EnvFile)
}

func consoleRestore(c *checkedRequest, r api.RestoreBackup) error {
	return c.checkConsoleRead(r.From, r.EnvFile)
}

func consoleRestoreInPlace(c *checkedRequest, r api.RestoreInPlace) error {
	return consoleRestore(c, r.RestoreBackup)
}

func consoleRun(c *checkedRequest, r api.RunBackup) error {
	if r.Keep != "" || r.Series != "" || r.TakeOver {
		return needsRoot("a backup with a retention or a series, or one that takes over a folder,")
	}
	return c.checkConsoleUse(api.ScheduleSpec{
		Task: api.TaskBackup, To: r.To, EnvFile: r.EnvFile, Encrypt: r.Encrypt, Node: c.s.o.Version.Node,
	})
}

func consoleNewSchedule(c *checkedRequest, r api.ScheduleSpec) error {
	switch {
	case r.Task == api.TaskDatabase:
		return needsRoot("saving the database, which holds the cluster's keys,")
	case r.To == "" && r.EnvFile == "":
		return nil
	}
	return c.checkConsoleUse(r)
}

// consoleChangedSchedule allows what could be a new schedule, except for a shorter retention of backups,
// which would delete copies.
func consoleChangedSchedule(c *checkedRequest, r api.ChangeSchedule) error {
	s, err := c.s.o.Schedules.Schedule(c.r.Context(), c.r.PathValue("name"))
	if err != nil {
		return err
	}
	if r.Keep != nil && s.To != "" && !keepsAsMuch(*r.Keep, s.Keep) {
		return needsRoot("a retention that keeps fewer backups")
	}
	if r.Sources == nil && r.To == nil && r.EnvFile == nil && r.Node == nil && r.Encrypt == nil && r.Unencrypted == nil {
		return nil
	}
	next := s.ScheduleSpec
	next.To, next.EnvFile = givenOr(r.To, s.To), givenOr(r.EnvFile, s.EnvFile)
	next.Node, next.Encrypt = givenOr(r.Node, s.Node), givenOr(r.Encrypt, s.Encrypt)
	return consoleNewSchedule(c, next)
}

func givenOr[T any](given *T, otherwise T) T {
	if given == nil {
		return otherwise
	}
	return *given
}

// keepsAsMuch is true of a given retention that cannot be read, which the schedule then refuses with the cause.
func keepsAsMuch(given, stored string) bool {
	next, err := retention.Parse(given)
	was, storedErr := retention.Parse(stored)
	return err != nil || storedErr == nil && next.Covers(was)
}
