package server

import (
	"context"
	"time"

	"lunar/appliance/api"
)

// SnapshotSpace tells what snapshots hold.
type SnapshotSpace interface {
	// SnapshotSpace gives up measuring after limit, and then still names the owners.
	SnapshotSpace(ctx context.Context, volume string, limit time.Duration) (api.SnapshotSpace, error)
}

func snapshotSpaceRoutes(b SnapshotSpace) []Route {
	if b == nil {
		return nil
	}
	measure := func(ctx context.Context, volume string) (api.SnapshotSpace, error) {
		return b.SnapshotSpace(ctx, volume, api.SnapshotSpaceLimit)
	}
	return []Route{
		value1("GET /v1/volumes/{volume}/snapshot-space", measure, volumeArg).token(viewer).console(api.WebReadOnly),
	}
}
