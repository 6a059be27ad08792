package server

import (
	"context"

	"lunar/appliance/api"
)

// Capacity reports the overcommitment of volumes, and sets how they grow and allocate.
type Capacity interface {
	VolumeSpace(ctx context.Context, name string) (api.VolumeSpace, error)
	SetAutoGrow(ctx context.Context, name string, r api.SetAutoGrow) error
	SetAllocationUnit(ctx context.Context, name string, r api.SetAllocationUnit) (api.Volume, error)
	SetAutoDefragment(ctx context.Context, name string, r api.AutoDefragment) (api.Volume, error)
}

func capacityRoutes(b Capacity) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value1("GET /v1/volumes/{volume}/space", b.VolumeSpace, volumeArg).
			token(viewer).volumeToken(pathVolume, unfiltered).console(api.WebReadOnly),
		action2("PUT /v1/volumes/{volume}/auto-grow", b.SetAutoGrow, volumeArg, body[api.SetAutoGrow]()).
			token(admin).console(api.WebAdmin),
		value2("PUT /v1/volumes/{volume}/allocation-unit", b.SetAllocationUnit, volumeArg, body[api.SetAllocationUnit]()).
			token(admin),
		value2("PUT /v1/volumes/{volume}/auto-defragment", b.SetAutoDefragment, volumeArg, body[api.AutoDefragment]()).
			token(admin).console(api.WebAdmin),
	}
}
