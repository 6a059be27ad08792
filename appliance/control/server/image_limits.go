package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/images"
)

func imageLimitRoutes(b *images.Service) []Route {
	path := queryValue("path")
	ownLimits := volumeFilter(func(l *api.ImageLimit) string { return l.Volume })
	return []Route{
		value1("GET /v1/limits", b.ImageLimits, queryValue("volume")).
			token(viewer).volumeToken(queryVolume, ownLimits).console(api.WebReadOnly),
		value2("GET /v1/limits/{volume}", b.ImageLimit, volumeArg, path).
			token(viewer).volumeToken(pathVolume, unfiltered).console(api.WebReadOnly),
		value3("PUT /v1/limits/{volume}", b.SetImageLimit, volumeArg, path, body[api.SetImageLimit]()).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
		value2("DELETE /v1/limits/{volume}", b.ClearImageLimit, volumeArg, path).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
	}
}
