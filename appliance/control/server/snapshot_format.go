package server

import (
	"context"

	"lunar/appliance/api"
)

// SnapshotFormats chooses the format of a volume's snapshots, and converts them.
type SnapshotFormats interface {
	SetSnapshotFormat(ctx context.Context, name string, r api.SetSnapshotFormat) (api.Volume, error)
	ConvertSnapshots(ctx context.Context, name string) (api.ConvertedSnapshots, error)
}

func snapshotFormatRoutes(b SnapshotFormats) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value2("PUT /v1/volumes/{volume}/snapshot-format", b.SetSnapshotFormat, volumeArg, body[api.SetSnapshotFormat]()).
			token(admin).console(api.WebAdmin),
		value1("POST /v1/volumes/{volume}/convert-snapshots", b.ConvertSnapshots, volumeArg).
			token(admin).console(api.WebAdmin),
	}
}
