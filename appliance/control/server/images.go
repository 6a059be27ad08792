package server

import "lunar/appliance/api"

func imageRoutes(o *Options) []Route {
	b := o.Images
	return []Route{
		value1("GET /v1/images", b.Images, queryValue("volume")).
			token(viewer).volumeToken(queryVolume, ownImages).console(api.WebReadOnly),
		value1("POST /v1/images", b.CreateImage, body[api.CreateImage]()).
			token(operator).volumeToken(withBody(newImageInScope), unfiltered).console(api.WebAdmin),
		value2("GET /v1/images/{volume}/{path}", b.Image, volumeArg, pathArg).
			token(viewer).volumeToken(pathVolume, unfiltered).console(api.WebReadOnly),
		value3("PATCH /v1/images/{volume}/{path}", b.ChangeImage, volumeArg, pathArg, body[api.ChangeImage]()).
			token(operator).volumeToken(withBody(changedImageInScope), unfiltered).console(api.WebAdmin),
		action3("DELETE /v1/images/{volume}/{path}", withForwards{o}.DeleteImage, volumeArg, pathArg, forceArg).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
		value2("GET /v1/images/{volume}/{path}/snapshots", b.ImageSnapshots, volumeArg, pathArg).
			token(viewer).volumeToken(pathVolume, unfiltered),
	}
}

func snapshotRoutes(o *Options) []Route {
	b, hooks, space := o.Snapshots, o.Hooks, o.SnapshotSpace
	revert := revertImage(b.Revert)
	return []Route{
		value3("GET /v1/snapshots", b.Snapshots, queryValue("volume"), queryBool("brief"), queryBool("exact")).
			token(viewer).volumeToken(queryVolume, ownSnapshots).console(api.WebReadOnly),
		value1("POST /v1/snapshots", b.CreateSnapshot, body[api.CreateSnapshot]()).
			token(operator).volumeToken(withBody(snapshotInScope), unfiltered).console(api.WebAdmin).
			tokenOptions(withBody(newSnapshotOptions)),
		value4("GET /v1/snapshots/{volume}/diff", b.Diff, volumeArg, queryValue("path"), queryValue("from"), queryValue("to")).
			token(viewer).volumeToken(pathVolume, unfiltered),
		action4("DELETE /v1/snapshots/{volume}/{name}", withForwards{o}.DeleteSnapshot,
			volumeArg, queryValue("path"), nameArg, forceArg).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
		value3("POST /v1/snapshots/{volume}/{name}/revert", revert, volumeArg, nameArg, body[api.RevertImage]()).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
		value2("GET /v1/images/{volume}/{path}/hook", hooks.Hook, volumeArg, pathArg).socketOnly(),
		value3("PUT /v1/images/{volume}/{path}/hook", hooks.SetHook, volumeArg, pathArg, body[api.Hook]()).
			socketOnly(),
		action2("DELETE /v1/images/{volume}/{path}/hook", hooks.ClearHook, volumeArg, pathArg).socketOnly(),
		value2("POST /v1/images/{volume}/{path}/hook/test", hooks.TestHook, volumeArg, pathArg).socketOnly(),
		value1("GET /v1/volumes/{volume}/snapshot-space", space.SnapshotSpace, volumeArg).
			token(viewer).console(api.WebReadOnly),
		value1("POST /v1/volumes/{volume}/snapshot-space", space.MeasureSnapshots, volumeArg).
			token(operator).console(api.WebAdmin),
	}
}
