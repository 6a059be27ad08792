package server

import (
	"context"
	"reflect"
	"slices"

	"lunar/appliance/api"
)

// Route describes one call of the control API.
type Route struct {
	Pattern  string  // method and path, in the syntax of http.ServeMux
	Inputs   []Input // the parts of the request that it reads
	Response Response
	Name     string // of the backend's method; empty if an adapter calls it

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
// backend's method, the source of each of the method's arguments, and who may call it (roles.go).
func (s *Server) Routes() []Route {
	o, images := &s.o, withForwards(s.o.Images, s.o.Moves)
	return slices.Concat(
		s.monitorRoutes(), s.jobRoutes(), traceRoutes(o.Traces), historyRoutes(o.History),
		volumeRoutes(o.Volumes), onlineRoutes(o.Lines),
		imageRoutes(images), snapshotRoutes(images), transferRoutes(o.Transfers), backupRoutes(o.Backups),
		s.backupPointRoutes(o.BackupPoints), destinationRoutes(o.Destinations), approvalRoutes(o.Approvals),
		targetRoutes(o), attachmentRoutes(o.Attachments), imageSnapshotRoutes(o.ImageSnapshots),
		scheduleRoutes(o.Schedules), replicaRoutes(o.Replicas), moveRoutes(o.Moves),
		clusterRoutes(o.Cluster), nodeRoutes(o.Nodes), networkRoutes(o.Networks),
		maintenanceRoutes(o.Diagnostics, o.Updates),
		nodeNetworkRoutes(o.NodeNetworks),
		s.alertRoutes(o.Alerts), capacityRoutes(o.Capacity), snapshotSpaceRoutes(o.SnapshotSpace),
		snapshotFormatRoutes(o.SnapshotFormats), browserSetupRoutes(o.BrowserSetup),
		sanRoutes(o.SAN), fenceDeviceRoutes(o.FenceDevices),
		volumeDiskRoutes(o.VolumeDisks), siteRoutes(o.Sites), imageLimitRoutes(o.ImageLimits),
		mirrorRoutes(o.Mirrors, o.NodeDisks), recoveredImageRoutes(o.Recovered),
		webRoutes(o.Web), remoteRoutes(o), pathRoutes(o.Hosts, o.SANPaths), hostRoutes(o.HostAccess),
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
		descriptionRoute("GET /v1/openapi.json", s.o.Description).
			token(viewer).volumeToken(unchecked, unfiltered).console(api.WebReadOnly),
		eventRoute("GET /v1/log", s.o.Events).
			token(viewer).volumeToken(queryVolume, ownEvents).consoleStream(api.WebReadOnly),
	}
}

func traceRoutes(b Traces) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value1("GET /v1/top", b.Top, topArg).token(viewer).consoleStream(api.WebReadOnly),
		stream1("GET /v1/trace/io", b.TraceIO, traceArg).token(operator), // it slows I/O down
	}
}

func volumeRoutes(b Volumes) []Route {
	newName := bodyField(func(r api.RenameVolume) string { return r.Name })
	toNode := bodyField(func(r api.MoveVolume) string { return r.To })
	return []Route{
		value0("GET /v1/volumes", b.Volumes).token(viewer).volumeToken(unchecked, ownVolumes).console(api.WebReadOnly),
		value1("POST /v1/volumes", b.AddVolume, body[api.AddVolume]()).
			token(admin).tokenOptions(diskByWWID).console(api.WebAdmin),
		value1("GET /v1/volumes/{volume}", b.Volume, volumeArg).
			token(viewer).volumeToken(pathVolume, unfiltered).console(api.WebReadOnly),
		action2("DELETE /v1/volumes/{volume}", b.EjectVolume, volumeArg, forceArg).token(admin).console(api.WebAdmin),
		action2("POST /v1/volumes/{volume}/rename", b.RenameVolume, volumeArg, newName).
			token(admin).console(api.WebAdmin),
		action2("POST /v1/volumes/{volume}/redirect", b.RedirectVolume, volumeArg, body[api.RedirectVolume]()).
			token(admin).console(api.WebAdmin),
		value2("POST /v1/volumes/{volume}/move", b.MoveVolume, volumeArg, toNode).token(admin).console(api.WebAdmin),
		value1("POST /v1/volumes/{volume}/grow", b.GrowVolume, volumeArg).token(admin).console(api.WebAdmin),
		stream2("POST /v1/volumes/{volume}/repair", repairSteps(b), volumeArg, body[api.Repair]()).
			token(admin).console(api.WebAdmin),
	}
}

func onlineRoutes(b Lines) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value1("POST /v1/volumes/{volume}/online", b.OnlineVolume, volumeArg).token(admin),
		action2("POST /v1/volumes/{volume}/offline", b.OfflineVolume, volumeArg, forceArg).token(admin),
		stream1("GET /v1/volumes/{volume}/follow", b.FollowVolume, volumeArg).
			token(viewer).volumeToken(pathVolume, unfiltered),
	}
}

func imageRoutes(b Images) []Route {
	return []Route{
		value1("GET /v1/images", b.Images, queryValue("volume")).
			token(viewer).volumeToken(queryVolume, ownImages).console(api.WebReadOnly),
		value1("POST /v1/images", b.CreateImage, body[api.CreateImage]()).
			token(operator).volumeToken(withBody(newImageInScope), unfiltered).console(api.WebAdmin),
		value2("GET /v1/images/{volume}/{path}", b.Image, volumeArg, pathArg).
			token(viewer).volumeToken(pathVolume, unfiltered).console(api.WebReadOnly),
		value3("PATCH /v1/images/{volume}/{path}", b.ChangeImage, volumeArg, pathArg, body[api.ChangeImage]()).
			token(operator).volumeToken(withBody(changedImageInScope), unfiltered).console(api.WebAdmin),
		action3("DELETE /v1/images/{volume}/{path}", b.DeleteImage, volumeArg, pathArg, forceArg).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
	}
}

func snapshotRoutes(b Snapshots) []Route {
	return []Route{
		value3("GET /v1/snapshots", b.Snapshots, queryValue("volume"), queryBool("brief"), queryBool("exact")).
			token(viewer).volumeToken(queryVolume, ownSnapshots).console(api.WebReadOnly),
		value1("POST /v1/snapshots", b.CreateSnapshot, body[api.CreateSnapshot]()).
			token(operator).volumeToken(withBody(snapshotInScope), unfiltered).console(api.WebAdmin).
			tokenOptions(withBody(newSnapshotOptions)),
		value4("GET /v1/snapshots/{volume}/diff", b.Diff, volumeArg, queryValue("path"), queryValue("from"), queryValue("to")).
			token(viewer).volumeToken(pathVolume, unfiltered),
		action4("DELETE /v1/snapshots/{volume}/{name}", b.DeleteSnapshot, volumeArg, queryValue("path"), nameArg, forceArg).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
		value3("POST /v1/snapshots/{volume}/{name}/revert", revertImage(b), volumeArg, nameArg, body[api.RevertImage]()).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
		value2("GET /v1/images/{volume}/{path}/hook", b.Hook, volumeArg, pathArg).socketOnly(),
		value3("PUT /v1/images/{volume}/{path}/hook", b.SetHook, volumeArg, pathArg, body[api.Hook]()).socketOnly(),
		action2("DELETE /v1/images/{volume}/{path}/hook", b.ClearHook, volumeArg, pathArg).socketOnly(),
		value2("POST /v1/images/{volume}/{path}/hook/test", b.TestHook, volumeArg, pathArg).socketOnly(),
	}
}

func transferRoutes(b Transfers) []Route {
	return []Route{
		openTransfer("POST /v1/transfers", b, body[api.Transfer]()).
			token(operator).volumeToken(withBody(newTransferInScope), unfiltered),
		value1("POST /v1/transfers/{id}/finish", b.FinishTransfer, pathValue("id")).
			token(operator).volumeToken(transferInScope, unfiltered),
		action1("DELETE /v1/transfers/{id}", b.DropTransfer, pathValue("id")).
			token(operator).volumeToken(transferInScope, unfiltered),
	}
}

func backupRoutes(b Backups) []Route {
	return []Route{
		value0("GET /v1/backups", b.Backups).token(viewer).volumeToken(unchecked, ownBackups).console(api.WebReadOnly),
		beginBackup("POST /v1/backups", b, body[api.BeginBackup]()).
			token(operator).tokenOptions(withBody(backupOptions)).console(api.WebAdmin),
		action1("DELETE /v1/backups/{name}", b.EndBackup, nameArg).token(operator).console(api.WebAdmin),
	}
}

// clusterTargets completes this node's list of targets.
type clusterTargets struct{ *Options }

// Targets returns the targets with the sessions of all nodes.
func (o clusterTargets) Targets(ctx context.Context) ([]api.Target, error) {
	all, err := o.Options.Targets.Targets(ctx)
	if len(all) > 0 && o.CountSessions != nil {
		o.CountSessions(ctx, all)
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

func clusterRoutes(b Cluster) []Route {
	return []Route{
		value0("GET /v1/cluster", b.Cluster).
			token(viewer).volumeToken(unchecked, withoutAdvice).console(api.WebReadOnly),
		value0("POST /v1/cluster/init", b.InitCluster).socketOnly().duringSetup(),
		value1("POST /v1/cluster/join", b.JoinCluster, body[api.Join]()).socketOnly().duringSetup().reauthenticated(),
		action1("POST /v1/cluster/leave", b.LeaveCluster, body[api.Leave]()).socketOnly(),
		value1("POST /v1/cluster/shutdown", b.ShutDownCluster, body[api.ShutDown]()).token(admin),
		value1("POST /v1/cluster/token", b.NewToken, body[api.NewToken]()).socketOnly().duringSetup().reauthenticated(),
		saveCluster("GET /v1/cluster/save", b).socketOnly().audited(),
	}
}

func nodeRoutes(b Nodes) []Route {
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

func networkRoutes(b Networks) []Route {
	return []Route{
		value0("GET /v1/networks", b.Networks).
			token(viewer).volumeToken(unchecked, unfiltered).console(api.WebReadOnly),
		value2("PATCH /v1/networks/{network}", b.SetNetwork, pathValue("network"), body[api.SetNetwork]()).
			token(admin).console(api.WebAdmin),
		value0("GET /v1/heartbeats", b.Heartbeats).token(viewer).console(api.WebReadOnly),
		value0("POST /v1/cluster/validate", b.ValidateCluster).token(admin).console(api.WebAdmin),
	}
}

func webRoutes(b Web) []Route {
	if b == nil {
		return nil
	}
	console := b.Console()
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
		value0("GET /v1/disks", console.Disks).token(admin).console(api.WebAdmin),
		value0("GET /v1/history", infallible(console.History)).token(viewer).console(api.WebReadOnly),
		value0("GET /v1/settings", infallible(console.Settings)).token(admin).console(api.WebAdmin),
		value0("GET /v1/reasons", infallible(api.Causes)).
			token(viewer).volumeToken(unchecked, unfiltered).console(api.WebReadOnly),
		value2("PUT /v1/uploads/{volume}/{path}", console.Upload, uploadArg, rawBody).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
	}
}
