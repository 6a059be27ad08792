package server

import (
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

	serve func(*routeCall) error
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
// backend's method, and the source of each of the method's arguments.
func (s *Server) Routes() []Route {
	o := &s.o
	return slices.Concat(
		s.monitorRoutes(), s.jobRoutes(), traceRoutes(o.Traces),
		volumeRoutes(o.Volumes), onlineRoutes(o.Lines),
		imageRoutes(o.Images), snapshotRoutes(o.Images), transferRoutes(o.Transfers), backupRoutes(o.Backups),
		backupPointRoutes(o.BackupPoints),
		targetRoutes(o.Targets), attachmentRoutes(o.Attachments), imageSnapshotRoutes(o.ImageSnapshots),
		scheduleRoutes(o.Schedules),
		clusterRoutes(o.Cluster), nodeRoutes(o.Nodes), networkRoutes(o.Networks),
		alertRoutes(o.Alerts), capacityRoutes(o.Capacity),
		webRoutes(o.Web), remoteRoutes(o),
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
		value0("GET /v1/version", infallible(func() api.Version { return s.o.Version })),
		value0("GET /v1/status", s.health.Status),
		value0("GET /v1/sessions", s.o.Sessions.Sessions),
		descriptionRoute("GET /v1/openapi.json", s.o.Description),
		eventRoute("GET /v1/log", s.o.Events),
	}
}

func traceRoutes(b Traces) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value1("GET /v1/top", b.Top, topArg),
		stream1("GET /v1/trace/io", b.TraceIO, traceArg),
	}
}

func volumeRoutes(b Volumes) []Route {
	newName := bodyField(func(r api.RenameVolume) string { return r.Name })
	toNode := bodyField(func(r api.MoveVolume) string { return r.To })
	return []Route{
		value0("GET /v1/volumes", b.Volumes),
		value1("POST /v1/volumes", b.AddVolume, body[api.AddVolume]()),
		value1("GET /v1/volumes/{volume}", b.Volume, volumeArg),
		action1("DELETE /v1/volumes/{volume}", b.EjectVolume, volumeArg),
		action2("POST /v1/volumes/{volume}/rename", b.RenameVolume, volumeArg, newName),
		action2("POST /v1/volumes/{volume}/redirect", b.RedirectVolume, volumeArg, body[api.RedirectVolume]()),
		value2("POST /v1/volumes/{volume}/move", b.MoveVolume, volumeArg, toNode),
		value1("POST /v1/volumes/{volume}/grow", b.GrowVolume, volumeArg),
		stream2("POST /v1/volumes/{volume}/repair", repairSteps(b), volumeArg, body[api.Repair]()),
	}
}

func onlineRoutes(b Lines) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value1("POST /v1/volumes/{volume}/online", b.OnlineVolume, volumeArg),
		action2("POST /v1/volumes/{volume}/offline", b.OfflineVolume, volumeArg, forceArg),
		stream1("GET /v1/volumes/{volume}/follow", b.FollowVolume, volumeArg),
	}
}

func imageRoutes(b Images) []Route {
	return []Route{
		value1("GET /v1/images", b.Images, queryValue("volume")),
		value1("POST /v1/images", b.CreateImage, body[api.CreateImage]()),
		value2("GET /v1/images/{volume}/{path}", b.Image, volumeArg, pathArg),
		value3("PATCH /v1/images/{volume}/{path}", b.ChangeImage, volumeArg, pathArg, body[api.ChangeImage]()),
		action3("DELETE /v1/images/{volume}/{path}", b.DeleteImage, volumeArg, pathArg, forceArg),
	}
}

func snapshotRoutes(b Snapshots) []Route {
	return []Route{
		value1("GET /v1/snapshots", b.Snapshots, queryValue("volume")),
		value1("POST /v1/snapshots", b.CreateSnapshot, body[api.CreateSnapshot]()),
		value4("GET /v1/snapshots/{volume}/diff", b.Diff, volumeArg, queryValue("path"), queryValue("from"), queryValue("to")),
		action4("DELETE /v1/snapshots/{volume}/{name}", b.DeleteSnapshot, volumeArg, queryValue("path"), nameArg, forceArg),
		value3("POST /v1/snapshots/{volume}/{name}/revert", revertImage(b), volumeArg, nameArg, body[api.RevertImage]()),
		value2("GET /v1/images/{volume}/{path}/hook", b.Hook, volumeArg, pathArg),
		value3("PUT /v1/images/{volume}/{path}/hook", b.SetHook, volumeArg, pathArg, body[api.Hook]()),
		action2("DELETE /v1/images/{volume}/{path}/hook", b.ClearHook, volumeArg, pathArg),
	}
}

func transferRoutes(b Transfers) []Route {
	return []Route{
		// The response has one line and then stays open, so that a caller's death ends the
		// transfer.
		stream1("POST /v1/transfers", b.Transfer, body[api.Transfer]()),
		value1("POST /v1/transfers/{id}/finish", b.FinishTransfer, pathValue("id")),
		action1("DELETE /v1/transfers/{id}", b.DropTransfer, pathValue("id")),
	}
}

func backupRoutes(b Backups) []Route {
	return []Route{
		value0("GET /v1/backups", b.Backups),
		beginBackup("POST /v1/backups", b, body[api.BeginBackup]()),
		action1("DELETE /v1/backups/{name}", b.EndBackup, nameArg),
	}
}

func targetRoutes(b Targets) []Route {
	newName := bodyField(func(r api.CreateTarget) string { return r.Name })
	return []Route{
		value0("GET /v1/targets", b.Targets),
		value1("POST /v1/targets", b.CreateTarget, newName),
		action2("DELETE /v1/targets/{target}", b.DeleteTarget, targetArg, forceArg),
		value2("POST /v1/targets/{target}/luns", b.Map, targetArg, body[api.Map]()),
		action3("DELETE /v1/targets/{target}/luns/{lun}", b.Unmap, targetArg, lunArg, forceArg),
		action2("PUT /v1/targets/{target}/allow/{initiator}", b.Allow, targetArg, pathValue("initiator")),
		action2("DELETE /v1/targets/{target}/allow/{initiator}", b.Disallow, targetArg, pathValue("initiator")),
		action2("PUT /v1/targets/{target}/chap", b.SetCHAP, targetArg, body[api.SetCHAP]()),
	}
}

func clusterRoutes(b Cluster) []Route {
	return []Route{
		value0("GET /v1/cluster", b.Cluster),
		value0("POST /v1/cluster/init", b.InitCluster),
		value1("POST /v1/cluster/join", b.JoinCluster, body[api.Join]()),
		action1("POST /v1/cluster/leave", b.LeaveCluster, body[api.Leave]()),
		value1("POST /v1/cluster/token", b.NewToken, body[api.NewToken]()),
		saveCluster("GET /v1/cluster/save", b),
	}
}

func nodeRoutes(b Nodes) []Route {
	return []Route{
		value0("GET /v1/nodes", b.Nodes),
		value1("GET /v1/nodes/{node}", b.Node, nodeArg),
		value1("POST /v1/nodes/{node}/drain", b.DrainNode, nodeArg),
		action1("POST /v1/nodes/{node}/resume", b.ResumeNode, nodeArg),
		value2("DELETE /v1/nodes/{node}", b.EvictNode, nodeArg, forceArg),
	}
}

func networkRoutes(b Networks) []Route {
	return []Route{
		value0("GET /v1/networks", b.Networks),
		value2("PATCH /v1/networks/{network}", b.SetNetwork, pathValue("network"), body[api.SetNetwork]()),
		value0("GET /v1/heartbeats", b.Heartbeats),
		value0("POST /v1/cluster/validate", b.ValidateCluster),
	}
}

func webRoutes(b Web) []Route {
	if b == nil {
		return nil
	}
	console := b.Console()
	password := bodyField(func(r api.SetWebPassword) string { return r.Password })
	return []Route{
		value0("GET /v1/web", b.Web),
		value0("GET /v1/web/users", b.WebUsers),
		value1("POST /v1/web/users", b.AddWebUser, body[api.AddWebUser]()),
		action2("PUT /v1/web/users/{user}/password", b.SetWebPassword, pathValue("user"), password),
		action1("DELETE /v1/web/users/{user}", b.RemoveWebUser, pathValue("user")),
		value0("GET /v1/disks", console.Disks),
		value0("GET /v1/history", infallible(console.History)),
		value0("GET /v1/settings", infallible(console.Settings)),
		value0("GET /v1/reasons", infallible(api.Causes)),
		value2("PUT /v1/uploads/{volume}/{path}", console.Upload, uploadArg, rawBody),
	}
}
