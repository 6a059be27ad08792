package server

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/backup"
	"lunar/appliance/service/backup/destination"
)

func (s *Server) backupPointRoutes(b *backup.Service) []Route {
	folders := func(context.Context) (api.BackupFolders, error) { return destination.FoldersIn(s.o.BackupRoot) }
	return []Route{
		value0("GET /v1/backup-folders", folders).token(admin).console(api.WebAdmin),
		value1("POST /v1/backup-points", b.RunBackup, body[api.RunBackup]()).
			token(admin).tokenOptions(withBody(runBackupOptions)).
			console(api.WebAdmin).consoleOptions(withBody(consoleRun)),
		value3("GET /v1/backup-points", b.BackupPoints, queryValue("from"), queryValue("env_file"), queryValue("volume")).
			token(admin).tokenOptions(backupPointsOptions),
		value3("GET /v1/backup-points/listing", b.BackupListing,
			queryValue("from"), queryValue("env_file"), queryValue("volume")).
			token(admin).tokenOptions(backupPointsOptions).console(api.WebAdmin).consoleOptions(consoleListing),
		value1("POST /v1/backup-points/restore", b.RestoreBackup, body[api.RestoreBackup]()).
			token(admin).tokenOptions(withBody(restoreBackupOptions)).
			console(api.WebAdmin).consoleOptions(withBody(consoleRestore)),
		value1("POST /v1/backup-points/restore-in-place", b.RestoreInPlace, body[api.RestoreInPlace]()).
			token(admin).tokenOptions(withBody(restoreInPlaceOptions)).
			console(api.WebAdmin).consoleOptions(withBody(consoleRestoreInPlace)),
		value1("POST /v1/backup-points/verify", b.VerifyBackup, body[api.VerifyBackup]()).
			token(admin).tokenOptions(withBody(verifyBackupOptions)).
			console(api.WebAdmin).consoleOptions(withBody(consoleVerify)),
		value1("POST /v1/backup-points/pin", b.PinBackup, body[api.PinBackup]()).
			token(admin).tokenOptions(withBody(pinOptions)).console(api.WebAdmin).consoleOptions(withBody(consolePin)),
		value1("POST /v1/backup-points/unpin", b.UnpinBackup, body[api.PinBackup]()).socketOnly(), // like a deletion
		value1("POST /v1/backup-mappings", b.MapBackup, body[api.MapBackup]()).
			token(admin).tokenOptions(withBody(mappingOptions)).console(api.WebAdmin).consoleOptions(withBody(consoleMapping)),
		value0("GET /v1/backup-mappings", b.BackupMappings).token(admin).console(api.WebAdmin),
		action2("DELETE /v1/backup-mappings/{id}", b.UnmapBackup, pathValue("id"), forceArg).
			token(admin).console(api.WebAdmin),
		value1("POST /v1/backup-points/restore-volume", b.RestoreVolume, body[api.RestoreVolume]()).socketOnly(),
		value1("POST /v1/backup-points/delete", b.DeleteBackup, body[api.DeleteBackup]()).socketOnly(),
		value1("POST /v1/backup-points/prune", b.PruneBackups, body[api.PruneBackups]()).socketOnly(),
	}
}

// checkDestination limits a token to the destinations that a schedule uses on this node. No token
// can give a schedule one.
func (c *checkedRequest) checkDestination(location, envFile string) error {
	return c.checkDestinationOf(location, envFile, api.TaskBackup, api.TaskVerify)
}

// checkDestinationOf counts only the schedules with one of those tasks.
func (c *checkedRequest) checkDestinationOf(location, envFile string, tasks ...string) error {
	if location == "" {
		return api.Errorf(api.Invalid, "no destination is specified")
	}
	all, err := c.s.o.Schedules.Schedules(c.r.Context())
	usesIt := func(s api.Schedule) bool {
		return slices.Contains(tasks, s.Task) && s.To == location && s.EnvFile == envFile &&
			(s.Node == "" || s.Node == c.s.o.Version.Node)
	}
	if err != nil || slices.ContainsFunc(all, usesIt) {
		return err
	}
	return needsSocket("a destination that no schedule uses on this node").
		WithHint("write it as `lunarctl schedule show` does, or run lunarctl as root on a node").
		WithReason(api.NeedsRoot)
}

func backupPointsOptions(c *checkedRequest) error {
	return c.checkDestination(c.r.FormValue("from"), c.r.FormValue("env_file"))
}

// runBackupOptions also refuses what could make restore points expire.
func runBackupOptions(c *checkedRequest, r api.RunBackup) error {
	if r.Keep != "" || r.Series != "" {
		return needsSocket("a backup's retention or series")
	}
	if r.TakeOver {
		return needsSocket("taking over another cluster's backups")
	}
	if err := c.checkDestinationOf(r.To, r.EnvFile, api.TaskBackup); err != nil {
		return err
	}
	return c.checkFormat(r)
}

// checkFormat limits a token to what the volume's schedules write to the destination, or without one, the
// others. A folder's first run decides its encryption and password for good.
func (c *checkedRequest) checkFormat(r api.RunBackup) error {
	all, err := c.s.o.Schedules.Schedules(c.r.Context())
	all = slices.DeleteFunc(all, func(s api.Schedule) bool { return s.Task != api.TaskBackup || s.To != r.To })
	if slices.ContainsFunc(all, func(s api.Schedule) bool { return s.Volume == r.Volume }) {
		all = slices.DeleteFunc(all, func(s api.Schedule) bool { return s.Volume != r.Volume })
	}
	var encrypts, compresses, hasEnvFile bool
	for _, s := range all {
		encrypts, compresses = encrypts || s.Encrypt, compresses || s.Compress
		hasEnvFile = hasEnvFile || s.EnvFile == r.EnvFile
	}
	if err != nil || hasEnvFile && r.Encrypt == encrypts && (compresses || !r.Compress) {
		return err
	}
	return needsSocket("a format that differs from the destination's schedules").
		WithHint("use --encrypt, --compress and --env-file as shown by `lunarctl schedule show`")
}

func verifyBackupOptions(c *checkedRequest, r api.VerifyBackup) error {
	return c.checkDestination(r.From, r.EnvFile)
}

func restoreInPlaceOptions(c *checkedRequest, r api.RestoreInPlace) error {
	return restoreBackupOptions(c, r.RestoreBackup)
}

func restoreBackupOptions(c *checkedRequest, r api.RestoreBackup) error {
	return c.checkDestination(r.From, r.EnvFile)
}

func pinOptions(c *checkedRequest, r api.PinBackup) error {
	return c.checkDestination(r.From, r.EnvFile)
}

func consolePin(c *checkedRequest, r api.PinBackup) error {
	return c.checkConsoleRead(r.From, r.EnvFile)
}

func mappingOptions(c *checkedRequest, r api.MapBackup) error {
	return c.checkDestination(r.From, r.EnvFile)
}

func consoleMapping(c *checkedRequest, r api.MapBackup) error {
	return c.checkConsoleRead(r.From, r.EnvFile)
}
