package server

import (
	"context"

	"lunar/appliance/api"
)

// ImageSnapshots lists the snapshots of one image.
type ImageSnapshots interface {
	ImageSnapshots(ctx context.Context, volume, path string) ([]api.ImageSnapshot, error)
}

func imageSnapshotRoutes(b ImageSnapshots) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value2("GET /v1/images/{volume}/{path}/snapshots", b.ImageSnapshots, volumeArg, pathArg).
			token(viewer).volumeToken(pathVolume, unfiltered),
	}
}
