package server

import (
	"context"

	"lunar/appliance/api"
)

// ImageLimits shows and sets the limits of images. A path that ends in a slash is a folder, and the empty
// one the whole volume.
type ImageLimits interface {
	ImageLimits(ctx context.Context, volume string) ([]api.ImageLimit, error)
	ImageLimit(ctx context.Context, volume, path string) (api.ImageLimit, error)
	SetImageLimit(ctx context.Context, volume, path string, r api.SetImageLimit) (api.ImageLimit, error)
	ClearImageLimit(ctx context.Context, volume, path string) (api.ImageLimit, error)
}

func imageLimitRoutes(b ImageLimits) []Route {
	if b == nil {
		return nil
	}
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
