package server

import (
	"context"

	"lunar/appliance/api"
)

// Approvals shows and approves the hooks and schedules that came with a volume. Hooks are commands of root.
type Approvals interface {
	WaitingSetup(ctx context.Context, volume string) (api.WaitingSetup, error)
	ApproveSetup(ctx context.Context, volume string, r api.ApproveSetup) error
}

func approvalRoutes(b Approvals) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value1("GET /v1/volumes/{volume}/waiting", b.WaitingSetup, volumeArg).socketOnly(),
		action2("POST /v1/volumes/{volume}/approve", b.ApproveSetup, volumeArg, body[api.ApproveSetup]()).socketOnly(),
	}
}
