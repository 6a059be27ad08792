package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/images"
)

func recoveredImageRoutes(b *images.Service) []Route {
	own := volumeFilter(func(r *api.RecoveredImage) string { return r.Volume })
	return []Route{
		value1("GET /v1/recovered-images", b.RecoveredImages, queryValue("volume")).
			token(viewer).volumeToken(queryVolume, own).console(api.WebReadOnly),
		value2("POST /v1/volumes/{volume}/recover", b.RecoverImages, volumeArg, body[api.RecoverImages]()).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
	}
}
