package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/volumeops"
)

func volumeRoutes(o *Options) []Route {
	b, repair := o.Volumes, repairSteps(o.Repairs.RepairVolume)
	newName := bodyField(func(r api.RenameVolume) string { return r.Name })
	toNode := bodyField(func(r api.MoveVolume) string { return r.To })
	return []Route{
		value0("GET /v1/volumes", b.Volumes).token(viewer).volumeToken(unchecked, ownVolumes).console(api.WebReadOnly),
		value1("POST /v1/volumes", o.VolumeStarter.AddVolume, body[api.AddVolume]()).
			token(admin).tokenOptions(diskByWWID).console(api.WebAdmin),
		value1("GET /v1/volumes/{volume}", b.Volume, volumeArg).
			token(viewer).volumeToken(pathVolume, unfiltered).console(api.WebReadOnly),
		action2("DELETE /v1/volumes/{volume}", b.EjectVolume, volumeArg, forceArg).token(admin).console(api.WebAdmin),
		action2("POST /v1/volumes/{volume}/rename", b.RenameVolume, volumeArg, newName).
			token(admin).console(api.WebAdmin),
		action2("POST /v1/volumes/{volume}/redirect", b.RedirectVolume, volumeArg, body[api.RedirectVolume]()).
			token(admin).console(api.WebAdmin),
		value2("POST /v1/volumes/{volume}/move", o.Failover.MoveVolume, volumeArg, toNode).
			token(admin).console(api.WebAdmin),
		value1("POST /v1/volumes/{volume}/grow", b.GrowVolume, volumeArg).token(admin).console(api.WebAdmin),
		stream2("POST /v1/volumes/{volume}/repair", repair, volumeArg, body[api.Repair]()).
			token(admin).console(api.WebAdmin),
		value1("POST /v1/volumes/{volume}/online", o.VolumeStarter.OnlineVolume, volumeArg).token(admin),
		action2("POST /v1/volumes/{volume}/offline", b.OfflineVolume, volumeArg, forceArg).token(admin),
		stream1("GET /v1/volumes/{volume}/follow", b.FollowVolume, volumeArg).
			token(viewer).volumeToken(pathVolume, unfiltered),
		value1("GET /v1/volumes/{volume}/space", b.VolumeSpace, volumeArg).
			token(viewer).volumeToken(pathVolume, unfiltered).console(api.WebReadOnly),
		value2("POST /v1/volumes/{volume}/replace", b.ReplaceVolume, volumeArg, body[api.ReplaceVolume]()).socketOnly(),
		value1("POST /v1/volumes/{volume}/convert-snapshots", b.ConvertSnapshots, volumeArg).
			token(admin).console(api.WebAdmin),
	}
}

func volumeSettingRoutes(b *volumeops.Service) []Route {
	return []Route{
		value2("PATCH /v1/volumes/{volume}", b.ChangeVolume, volumeArg, body[api.ChangeVolume]()).
			token(admin).console(api.WebAdmin),
		value1("GET /v1/volumes/{volume}/settings", b.VolumeSettings, volumeArg).token(admin).console(api.WebAdmin),
		action2("PUT /v1/volumes/{volume}/auto-grow", b.SetAutoGrow, volumeArg, body[api.SetAutoGrow]()).
			token(admin).console(api.WebAdmin),
		value2("PUT /v1/volumes/{volume}/allocation-unit", b.SetAllocationUnit, volumeArg, body[api.SetAllocationUnit]()).
			token(admin),
		value2("PUT /v1/volumes/{volume}/auto-defragment", b.SetAutoDefragment, volumeArg, body[api.AutoDefragment]()).
			token(admin).console(api.WebAdmin),
		value2("PUT /v1/volumes/{volume}/snapshot-format", b.SetSnapshotFormat, volumeArg, body[api.SetSnapshotFormat]()).
			token(admin).console(api.WebAdmin),
		value2("PUT /v1/volumes/{volume}/fencing", b.SetFencing, volumeArg, body[api.SetFencing]()).
			token(admin).console(api.WebAdmin),
	}
}
