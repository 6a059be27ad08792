package server

import (
	"context"
	"time"

	"lunar/appliance/api"
)

// SnapshotSpace tells what snapshots hold.
type SnapshotSpace interface {
	// SnapshotSpace always names the owners. limit bounds the measurement of an older coordinator.
	SnapshotSpace(ctx context.Context, volume string, limit time.Duration) (api.SnapshotSpace, error)
	MeasureSnapshots(ctx context.Context, volume string) (api.SnapshotSpace, error)
}

func snapshotSpaceRoutes(b SnapshotSpace) []Route {
	if b == nil {
		return nil
	}
	describe := func(ctx context.Context, volume string) (api.SnapshotSpace, error) {
		return b.SnapshotSpace(ctx, volume, api.SnapshotSpaceLimit)
	}
	return []Route{
		value1("GET /v1/volumes/{volume}/snapshot-space", describe, volumeArg).token(viewer).console(api.WebReadOnly),
		value1("POST /v1/volumes/{volume}/snapshot-space", b.MeasureSnapshots, volumeArg).
			token(operator).console(api.WebAdmin),
	}
}
