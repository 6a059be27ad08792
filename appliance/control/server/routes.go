package server

import (
	"context"
	"reflect"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/node/export"
	"lunar/appliance/node/networks"
	"lunar/appliance/service/backup"
	"lunar/appliance/service/clusterops"
	"lunar/appliance/service/stats"
	"lunar/appliance/service/transfer"
	"lunar/appliance/service/validate"
)

// Route describes one call of the control API.
type Route struct {
	Pattern  string  // method and path, in the syntax of http.ServeMux
	Inputs   []Input // the parts of the request that it reads
	Response Response
	Name     string // of the service's method; empty if an adapter calls it

	method any // points to the function that serve calls
	serve  func(*routeCall) error
	access accessRule
}

// Input describes a parameter or the body of a request.
type Input struct {
	In   Location
	Name string       // empty for the body
	Type reflect.Type // io.Reader for a body that is not JSON
}

// Location is the part of a request that carries an Input.
type Location string

// The locations of inputs.
const (
	InPath  Location = "path"
	InQuery Location = "query"
	InBody  Location = "body"
)

// Response describes the body of a successful response. Errors are always an api.Error in JSON.
type Response struct {
	MediaType string       // empty: status 204, no body
	Type      reflect.Type // of the JSON value or of each JSON line; otherwise nil
}

// Routes returns the table of all calls that the server offers. A row names a pattern, the
// service's method, the source of each of the method's arguments, and who may call it (roles.go).
func (s *Server) Routes() []Route {
	o := &s.o
	return slices.Concat(
		s.monitorRoutes(), jobRoutes(o.Jobs), traceRoutes(o.Traces), historyRoutes(o.History),
		volumeRoutes(o), imageRoutes(o), snapshotRoutes(o), transferRoutes(o.Transfers), backupRoutes(o.Backups),
		s.backupPointRoutes(o.Backups), destinationRoutes(o.Destinations), approvalRoutes(o.Approvals),
		targetRoutes(o), attachmentRoutes(o.Targets),
		scheduleRoutes(o.Schedules), replicaRoutes(o.Replicas), moveRoutes(o.Moves),
		clusterRoutes(o.Cluster), nodeRoutes(o.Cluster), networkRoutes(o.Networks, o.Validator),
		maintenanceRoutes(o.Diagnostics, o.Updates), nodeNetworkRoutes(o.NodeNetworks),
		s.alertRoutes(o.Alerts), volumeSettingRoutes(o.Volumes), browserSetupRoutes(o.BrowserSetup),
		sanRoutes(o.SAN), fenceDeviceRoutes(o.FenceDevices), siteRoutes(o.Sites), imageLimitRoutes(o.Images),
		mirrorRoutes(o.Volumes, o.NodeDisks), recoveredImageRoutes(o.Images),
		webRoutes(o.Web), remoteRoutes(o), pathRoutes(o.Hosts, o.SANPaths), hostRoutes(export.NewHostService(o.Targets)),
	)
}

// Arguments that several routes share.
var (
	volumeArg = pathValue("volume")
	pathArg   = pathValue("path")
	targetArg = pathValue("target")
	nodeArg   = pathValue("node")
	nameArg   = pathValue("name")
	forceArg  = queryBool("force")
)

func (s *Server) monitorRoutes() []Route {
	return []Route{
		value0("GET /v1/version", infallible(func() api.Version { return s.o.Version })).
			token(viewer).volumeToken(unchecked, unfiltered).console(api.WebReadOnly),
		value0("GET /v1/status", s.health.Status).token(viewer).console(api.WebReadOnly),
		value0("GET /v1/sessions", s.o.Sessions.Sessions).
			token(viewer).volumeToken(findTargets, ownSessions).console(api.WebReadOnly),
		descriptionRoute("GET /v1/openapi.json").
			token(viewer).volumeToken(unchecked, unfiltered).console(api.WebReadOnly),
		eventRoute("GET /v1/log", s.o.Events.Events).
			token(viewer).volumeToken(queryVolume, ownEvents).consoleStream(api.WebReadOnly),
	}
}

func traceRoutes(b *stats.Profiler) []Route {
	return []Route{
		value1("GET /v1/top", b.Top, topArg).token(viewer).consoleStream(api.WebReadOnly),
		stream1("GET /v1/trace/io", b.TraceIO, traceArg).token(operator), // it slows I/O down
	}
}

func transferRoutes(b *transfer.Service) []Route {
	return []Route{
		openTransfer("POST /v1/transfers", b.Transfer, body[api.Transfer]()).
			token(operator).volumeToken(withBody(newTransferInScope), unfiltered),
		value1("POST /v1/transfers/{id}/finish", b.FinishTransfer, pathValue("id")).
			token(operator).volumeToken(transferInScope, unfiltered),
		action1("DELETE /v1/transfers/{id}", b.DropTransfer, pathValue("id")).
			token(operator).volumeToken(transferInScope, unfiltered),
	}
}

func backupRoutes(b *backup.Service) []Route {
	return []Route{
		value0("GET /v1/backups", b.Backups).token(viewer).volumeToken(unchecked, ownBackups).console(api.WebReadOnly),
		beginBackup("POST /v1/backups", b.BeginBackup, b.AwaitBackup, body[api.BeginBackup]()).
			token(operator).tokenOptions(withBody(backupOptions)).console(api.WebAdmin),
		action1("DELETE /v1/backups/{name}", b.EndBackup, nameArg).token(operator).console(api.WebAdmin),
	}
}

// clusterTargets completes this node's list of targets.
type clusterTargets struct{ *Options }

// Targets returns the targets with the sessions of all nodes.
func (o clusterTargets) Targets(ctx context.Context) ([]api.Target, error) {
	all, err := o.Options.Targets.Targets(ctx)
	if len(all) > 0 {
		o.Sessions.Count(ctx, all)
	}
	return all, err
}

func targetRoutes(o *Options) []Route {
	b := o.Targets
	return []Route{
		value0("GET /v1/targets", clusterTargets{o}.Targets).
			token(viewer).volumeToken(findTargets, ownTargets).console(api.WebReadOnly),
		value1("POST /v1/targets", b.CreateTarget, body[api.CreateTarget]()).
			token(operator).volumeToken(unchecked, unfiltered).console(api.WebAdmin),
		action2("DELETE /v1/targets/{target}", b.DeleteTarget, targetArg, forceArg).
			token(operator).volumeToken(ownTarget, unfiltered).console(api.WebAdmin),
		value2("POST /v1/targets/{target}/luns", b.Map, targetArg, body[api.Map]()).
			token(operator).volumeToken(withBody(newLUNInScope), unfiltered).console(api.WebAdmin),
		action4("DELETE /v1/targets/{target}/luns/{lun}", b.Unmap, targetArg, lunArg, queryValue("image"), forceArg).
			token(operator).volumeToken(lunInScope, unfiltered).console(api.WebAdmin),
		action3("PUT /v1/targets/{target}/allow/{initiator}", b.Allow, targetArg, pathValue("initiator"), forceArg).
			token(operator).volumeToken(ownTarget, unfiltered).console(api.WebAdmin),
		action3("DELETE /v1/targets/{target}/allow/{initiator}", b.Disallow, targetArg, pathValue("initiator"),
			forceArg).
			token(operator).volumeToken(ownTarget, unfiltered).console(api.WebAdmin),
		value1("POST /v1/sessions/end", b.EndSessions, body[api.EndSessions]()).token(operator).console(api.WebAdmin),
		action2("PUT /v1/targets/{target}/nodes", b.SetTargetNodes, targetArg, body[api.TargetNodes]()).
			token(operator).volumeToken(ownTarget, unfiltered).console(api.WebAdmin),
		action2("PUT /v1/targets/{target}/chap", b.SetCHAP, targetArg, body[api.SetCHAP]()).
			socketOnly().console(api.WebAdmin),
	}
}

func clusterRoutes(b *clusterops.Service) []Route {
	return []Route{
		value0("GET /v1/cluster", b.Cluster).
			token(viewer).volumeToken(unchecked, withoutAdvice).console(api.WebReadOnly),
		value0("POST /v1/cluster/init", b.InitCluster).socketOnly().duringSetup(),
		value1("POST /v1/cluster/join", b.JoinCluster, body[api.Join]()).socketOnly().duringSetup().reauthenticated(),
		action1("POST /v1/cluster/leave", b.LeaveCluster, body[api.Leave]()).socketOnly(),
		value1("POST /v1/cluster/shutdown", b.ShutDownCluster, body[api.ShutDown]()).token(admin),
		value1("POST /v1/cluster/token", b.NewToken, body[api.NewToken]()).socketOnly().duringSetup().reauthenticated(),
		saveCluster("GET /v1/cluster/save", b.SaveCluster).socketOnly().audited(),
	}
}

func nodeRoutes(b *clusterops.Service) []Route {
	return []Route{
		value0("GET /v1/nodes", b.Nodes).token(viewer).volumeToken(unchecked, unfiltered).console(api.WebReadOnly),
		value1("GET /v1/nodes/{node}", b.Node, nodeArg).token(viewer).console(api.WebReadOnly),
		value2("POST /v1/nodes/{node}/drain", b.DrainNode, nodeArg, forceArg).token(admin).console(api.WebAdmin),
		action1("POST /v1/nodes/{node}/resume", b.ResumeNode, nodeArg).token(admin).console(api.WebAdmin),
		value2("POST /v1/nodes/{node}/fence", b.FenceNode, nodeArg, forceArg).socketOnly().console(api.WebAdmin),
		value1("POST /v1/nodes/{node}/fence/test", b.TestFenceAgent, nodeArg).socketOnly(),
		value2("DELETE /v1/nodes/{node}", b.EvictNode, nodeArg, forceArg).socketOnly().console(api.WebAdmin),
	}
}

func networkRoutes(b *networks.Guarded, v *validate.Validator) []Route {
	return []Route{
		value0("GET /v1/networks", b.Networks).
			token(viewer).volumeToken(unchecked, unfiltered).console(api.WebReadOnly),
		value2("PATCH /v1/networks/{network}", b.SetNetwork, pathValue("network"), body[api.SetNetwork]()).
			token(admin).console(api.WebAdmin),
		value0("GET /v1/heartbeats", b.Heartbeats).token(viewer).console(api.WebReadOnly),
		value0("POST /v1/cluster/validate", v.ValidateCluster).token(admin).console(api.WebAdmin),
	}
}

func webRoutes(b Web) []Route {
	password := bodyField(func(r api.SetWebPassword) string { return r.Password })
	return []Route{
		value0("GET /v1/web", b.Web).token(admin).console(api.WebAdmin),
		value1("PUT /v1/web", b.SetWeb, body[api.SetWeb]()).socketOnly(),
		value0("GET /v1/web/users", b.WebUsers).token(admin).console(api.WebAdmin),
		value1("POST /v1/web/users", b.AddWebUser, body[api.AddWebUser]()).
			socketOnly().console(api.WebAdmin).reauthenticated(),
		action2("PUT /v1/web/users/{user}/password", b.SetWebPassword, pathValue("user"), password).
			socketOnly().console(api.WebAdmin).reauthenticated(),
		action1("DELETE /v1/web/users/{user}", b.RemoveWebUser, pathValue("user")).
			token(admin).console(api.WebAdmin).reauthenticated(),
		action1("DELETE /v1/web/users/{user}/totp", b.ResetWebTOTP, pathValue("user")).socketOnly(),
		value0("GET /v1/disks", b.Disks).token(admin).console(api.WebAdmin),
		value0("GET /v1/history", infallible(b.History)).token(viewer).console(api.WebReadOnly),
		value0("GET /v1/settings", infallible(b.Settings)).token(admin).console(api.WebAdmin),
		value0("GET /v1/reasons", infallible(api.Causes)).
			token(viewer).volumeToken(unchecked, unfiltered).console(api.WebReadOnly),
		value2("PUT /v1/uploads/{volume}/{path}", b.Upload, uploadArg, rawBody).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
	}
}
