package server

import (
	"context"

	"lunar/appliance/api"
)

// SnapshotSpace tells what snapshots hold.
type SnapshotSpace interface {
	// SnapshotSpace always names the owners.
	SnapshotSpace(ctx context.Context, volume string) (api.SnapshotSpace, error)
	MeasureSnapshots(ctx context.Context, volume string) (api.SnapshotSpace, error)
}

func snapshotSpaceRoutes(b SnapshotSpace) []Route {
	if b == nil {
		return nil
	}
	describe := func(ctx context.Context, volume string) (api.SnapshotSpace, error) {
		return b.SnapshotSpace(ctx, volume)
	}
	return []Route{
		value1("GET /v1/volumes/{volume}/snapshot-space", describe, volumeArg).token(viewer).console(api.WebReadOnly),
		value1("POST /v1/volumes/{volume}/snapshot-space", b.MeasureSnapshots, volumeArg).
			token(operator).console(api.WebAdmin),
	}
}
