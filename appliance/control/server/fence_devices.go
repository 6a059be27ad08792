package server

import (
	"context"

	"lunar/appliance/api"
)

// FenceDevices manages the nodes' BMCs.
type FenceDevices interface {
	FenceDevices(ctx context.Context) ([]api.FenceDevice, error)
	SetFenceDevice(ctx context.Context, node string, r api.SetFenceDevice) (api.FenceDeviceTest, error)
	RemoveFenceDevice(ctx context.Context, node string) error
	TestFenceDevice(ctx context.Context, node string) (api.FenceDeviceTest, error)
}

func fenceDeviceRoutes(b FenceDevices) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value0("GET /v1/fence-devices", b.FenceDevices).token(viewer).console(api.WebReadOnly),
		value2("PUT /v1/nodes/{node}/fence-device", b.SetFenceDevice, nodeArg, body[api.SetFenceDevice]()).
			socketOnly().console(api.WebAdmin),
		action1("DELETE /v1/nodes/{node}/fence-device", b.RemoveFenceDevice, nodeArg).
			socketOnly().console(api.WebAdmin),
		value1("POST /v1/nodes/{node}/fence-device/test", b.TestFenceDevice, nodeArg).
			token(admin).console(api.WebAdmin),
	}
}
