package move

import (
	"context"
	"encoding/json"

	"lunar/appliance/api"
)

// Jobs implements jobs.Source.
func (svc *Service) Jobs(ctx context.Context) (jobs []api.JobDetail, _ error) {
	moves, err := svc.ImageMoves(ctx, "")
	for i := range moves {
		jobs = append(jobs, jobOfMove(&moves[i]))
	}
	return jobs, err
}

// CancelJob implements jobs.Source. As with other jobs, a move that cannot stop safely is completed.
func (svc *Service) CancelJob(ctx context.Context, id string) error {
	if _, err := svc.CancelImageMove(ctx, id, false); api.CodeOf(err) != api.Refused {
		return err
	}
	return nil
}

func jobOfMove(m *api.ImageMove) api.JobDetail {
	j := api.JobDetail{Job: api.Job{
		ID: m.ID, Kind: "image.move", Object: m.From, Done: m.Done, Total: m.Total, Since: m.Since, Ended: m.Ended,
		Node: m.Node, By: m.By, State: api.JobRunning,
	}}
	switch m.State {
	case api.MoveDone:
		j.State = api.JobDone
		j.Result, _ = json.Marshal(m)
	case api.MoveFailed:
		j.State, j.Error = api.JobFailed, api.Errorf(api.Failed, "%s", m.Failure)
	case api.MoveCanceled:
		j.State, j.Error = api.JobCanceled, api.Errorf(api.Canceled, "the move was canceled")
	}
	return j
}
