package server

import (
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/named"
)

func destinationRoutes(b *named.Service) []Route {
	return []Route{
		value0("GET /v1/backup-destinations", b.BackupDestinations).token(admin).console(api.WebAdmin),
		value1("POST /v1/backup-destinations", b.AddBackupDestination, body[api.DestinationSpec]()).
			socketOnly().console(api.WebAdmin).consoleOptions(withBody(consoleNewDestination)),
		value1("POST /v1/backup-destinations/{name}/test", b.TestBackupDestination, nameArg).
			token(admin).console(api.WebAdmin),
		action1("DELETE /v1/backup-destinations/{name}", b.RemoveBackupDestination, nameArg).
			token(admin).console(api.WebAdmin),
		action1("POST /v1/backup-destinations/{name}/purge", b.PurgeBackupDestination, nameArg).socketOnly(),
	}
}

// consoleNewDestination keeps a browser from local addresses, and from diverting the copies of the database, which
// hold the cluster's keys.
func consoleNewDestination(c *checkedRequest, r api.DestinationSpec) error {
	if !r.RemoteOnly {
		return needsRoot("a destination without remoteOnly")
	}
	if err := destination.CheckName(r.Name); err != nil { // another spelling must not evade the comparison below
		return err
	}
	all, err := c.s.o.Schedules.Schedules(c.r.Context())
	getsDatabase := func(s api.Schedule) bool {
		return s.Task == api.TaskDatabase && s.To == api.DestinationPrefix+r.Name
	}
	if slices.ContainsFunc(all, getsDatabase) {
		return needsRoot("changing a destination that receives the cluster's database")
	}
	return err
}
