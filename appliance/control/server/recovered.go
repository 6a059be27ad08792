package server

import (
	"context"

	"lunar/appliance/api"
)

// RecoveredImages lists the images that a repair has moved to lost+found, and puts them back.
type RecoveredImages interface {
	RecoveredImages(ctx context.Context, volume string) ([]api.RecoveredImage, error)
	RecoverImages(ctx context.Context, volume string, r api.RecoverImages) (api.Recovery, error)
}

func recoveredImageRoutes(b RecoveredImages) []Route {
	if b == nil {
		return nil
	}
	own := volumeFilter(func(r *api.RecoveredImage) string { return r.Volume })
	return []Route{
		value1("GET /v1/recovered-images", b.RecoveredImages, queryValue("volume")).
			token(viewer).volumeToken(queryVolume, own).console(api.WebReadOnly),
		value2("POST /v1/volumes/{volume}/recover", b.RecoverImages, volumeArg, body[api.RecoverImages]()).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin),
	}
}
