package server

import (
	"cmp"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/setup"
)

func approvalRoutes(b *setup.Approver) []Route {
	return []Route{
		value1("GET /v1/volumes/{volume}/waiting", b.WaitingSetup, volumeArg).socketOnly(),
		value0("GET /v1/waiting-schedules", b.WaitingSchedules).token(viewer).console(api.WebReadOnly),
		action2("POST /v1/volumes/{volume}/approve", b.ApproveSetup, volumeArg, body[api.ApproveSetup]()).socketOnly().
			console(api.WebAdmin).consoleOptions(withBody(consoleApproval)),
	}
}

// consoleApproval lets a browser approve one schedule that it could also create. An approved schedule gets a new ID,
// so its retention cannot delete earlier copies. The digest ensures that the checked schedule is the approved one.
func consoleApproval(c *checkedRequest, r api.ApproveSetup) error {
	if r.Schedule == "" {
		return needsRoot("the approval of hooks and tokens")
	}
	all, err := c.s.o.Approvals.WaitingSchedules(c.r.Context())
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(s api.WaitingSchedule) bool {
		return s.Volume == c.r.PathValue("volume") && s.Name == r.Schedule && s.Digest == r.Digest
	})
	if i < 0 {
		return api.Errorf(api.Refused, "schedule %.40q has changed, or no longer awaits approval", r.Schedule).
			WithHint("review the schedules again")
	}
	if r.Discard {
		return nil
	}
	spec := all[i].ScheduleSpec
	if r.Node != "" && !all[i].UnknownNode {
		return api.Errorf(api.Invalid, "schedule %s needs no other node", spec.Name)
	}
	spec.Node = cmp.Or(r.Node, spec.Node)
	return consoleNewSchedule(c, spec)
}
