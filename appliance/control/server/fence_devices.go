package server

import (
	"lunar/appliance/api"
	"lunar/appliance/service/fencedevices"
)

func fenceDeviceRoutes(b *fencedevices.Service) []Route {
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
