package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/replica"
)

func replicaRoutes(b *replica.Service) []Route {
	return []Route{
		value0("GET /v1/replicas", b.Replicas).token(viewer).console(api.WebReadOnly),
		value0("GET /v1/replica-places", b.ReplicaPlaces).token(viewer).volumeToken(unchecked, unfiltered),
		value1("POST /v1/replicas", b.CreateReplica, body[api.CreateReplica]()).token(admin).console(api.WebAdmin),
		value1("GET /v1/replicas/{name}", b.Replica, nameArg).token(viewer).console(api.WebReadOnly),
		value2("PATCH /v1/replicas/{name}", b.ChangeReplica, nameArg, body[api.ChangeReplica]()).
			token(admin).tokenOptions(withBody(changedReplicaOptions)).console(api.WebAdmin),
		action2("DELETE /v1/replicas/{name}", b.DeleteReplica, nameArg, forceArg).
			token(admin).tokenOptions(deletedReplicaOptions).console(api.WebAdmin),
		action3("DELETE /v1/replicas/{name}/points/{point}", b.DeleteReplicaPoint, nameArg, pathValue("point"), forceArg).
			socketOnly().console(api.WebAdmin),
		action2("PUT /v1/replicas/{name}/points/{point}/pin", b.PinReplicaPoint, nameArg, pathValue("point")).
			token(operator).console(api.WebAdmin),
		action2("DELETE /v1/replicas/{name}/points/{point}/pin", b.UnpinReplicaPoint, nameArg, pathValue("point")).
			socketOnly().console(api.WebAdmin), // like a deletion
		// Each of these two calls takes a point, which displaces an older point under a rule such as "12 last".
		value1("POST /v1/replicas/{name}/run", b.RunReplica, nameArg).socketOnly().console(api.WebAdmin),
		value1("POST /v1/replicas/{name}/verify", b.VerifyReplica, nameArg).socketOnly().console(api.WebAdmin),
		value2("POST /v1/replicas/{name}/test", b.TestReplica, nameArg, body[api.TestReplica]()).
			token(operator).console(api.WebAdmin),
		action2("DELETE /v1/replicas/{name}/test", b.EndReplicaTest, nameArg, forceArg).
			token(operator).console(api.WebAdmin),
		value2("POST /v1/replicas/{name}/failover", b.FailoverReplica, nameArg, body[api.FailoverReplica]()).
			token(admin).console(api.WebAdmin),
		value2("POST /v1/replicas/{name}/release", b.ReleaseReplica, nameArg, body[api.ReleaseReplica]()).
			token(admin).console(api.WebAdmin),
		value2("POST /v1/replicas/{name}/seed", b.SeedReplica, nameArg, body[api.SeedReplica]()).
			token(admin).tokenOptions(withBody(seedOptions)).console(api.WebAdmin).consoleOptions(withBody(consoleSeed)),
	}
}

func seedOptions(c *checkedRequest, r api.SeedReplica) error {
	return c.checkDestination(r.From, r.EnvFile)
}

func consoleSeed(c *checkedRequest, r api.SeedReplica) error {
	return c.checkConsoleRead(r.From, r.EnvFile)
}
