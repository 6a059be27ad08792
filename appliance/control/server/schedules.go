package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/schedule"
)

func scheduleRoutes(b *schedule.Service) []Route {
	return []Route{
		value0("GET /v1/schedules", b.Schedules).token(viewer).console(api.WebReadOnly),
		value1("POST /v1/schedules", b.CreateSchedule, body[api.ScheduleSpec]()).
			token(admin).tokenOptions(withBody(newScheduleOptions)).
			console(api.WebAdmin).consoleOptions(withBody(consoleNewSchedule)),
		value1("GET /v1/schedules/{name}", b.Schedule, nameArg).token(viewer).console(api.WebReadOnly),
		value2("PATCH /v1/schedules/{name}", b.ChangeSchedule, nameArg, body[api.ChangeSchedule]()).
			token(admin).tokenOptions(withBody(changedScheduleOptions)).
			console(api.WebAdmin).consoleOptions(withBody(consoleChangedSchedule)),
		action1("DELETE /v1/schedules/{name}", b.DeleteSchedule, nameArg).token(admin).console(api.WebAdmin),
		value1("POST /v1/schedules/{name}/run", b.RunSchedule, nameArg).token(admin).console(api.WebAdmin),
		value0("GET /v1/backup-ages", b.BackupAges).token(viewer).console(api.WebReadOnly),
	}
}

// newScheduleOptions keeps backups with the socket, since they write to a node's paths.
func newScheduleOptions(_ *checkedRequest, r api.ScheduleSpec) error {
	if r.To != "" || r.EnvFile != "" {
		return needsSocket("a schedule with a destination")
	}
	return nil
}

// changedScheduleOptions keeps a token from changing what a backup sends where, and from making copies expire sooner.
func changedScheduleOptions(c *checkedRequest, r api.ChangeSchedule) error {
	refused := needsSocket("a change of a backup's sources, destination, format, node or retention")
	if r.To != nil || r.EnvFile != nil || r.Encrypt != nil || r.Compress != nil || r.Unencrypted != nil {
		return refused
	}
	s, err := c.s.o.Schedules.Schedule(c.r.Context(), c.r.PathValue("name"))
	if err != nil {
		return err
	}
	if s.To != "" && (r.Sources != nil || r.Node != nil || r.Keep != nil) {
		return refused
	}
	return checkExpiryChange(&s, &r)
}
