package server

import (
	"context"

	"lunar/appliance/api"
)

// VolumeDisks changes the disk beneath a volume, and how it is fenced.
type VolumeDisks interface {
	ReplaceVolume(ctx context.Context, name string, r api.ReplaceVolume) (api.ReplacedVolume, error)
	SetFencing(ctx context.Context, name string, r api.SetFencing) (api.Volume, error)
}

func volumeDiskRoutes(b VolumeDisks) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value2("POST /v1/volumes/{volume}/replace", b.ReplaceVolume, volumeArg, body[api.ReplaceVolume]()).socketOnly(),
		value2("PUT /v1/volumes/{volume}/fencing", b.SetFencing, volumeArg, body[api.SetFencing]()).
			token(admin).console(api.WebAdmin),
	}
}
