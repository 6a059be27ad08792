package server

import (
	"context"

	"lunar/appliance/api"
)

// SnapshotFormats chooses the format of a volume's snapshots.
type SnapshotFormats interface {
	SetSnapshotFormat(ctx context.Context, name string, r api.SetSnapshotFormat) (api.Volume, error)
}

func snapshotFormatRoutes(b SnapshotFormats) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value2("PUT /v1/volumes/{volume}/snapshot-format", b.SetSnapshotFormat, volumeArg, body[api.SetSnapshotFormat]()).
			token(admin).console(api.WebAdmin),
	}
}
