package server

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"lunar/appliance/api"
)

// Moves moves images between volumes. A volume's token finds only the moves of which it has both volumes.
type Moves interface {
	MoveImage(ctx context.Context, r api.MoveImage) (api.MovePlan, error)
	ImageMoves(ctx context.Context, volume string) ([]api.ImageMove, error)
	ImageMove(ctx context.Context, id string) (api.ImageMove, error)
	CancelImageMove(ctx context.Context, id string, force bool) (api.ImageMove, error)
	DrainVolume(ctx context.Context, volume string, r api.DrainVolume) (api.DrainPlan, error)
	CancelDrain(ctx context.Context, volume string) ([]api.ImageMove, error)

	Forwards(ctx context.Context, path string) ([]api.Forward, error)
	DeleteForward(ctx context.Context, volume, path string, force bool) error
	// CheckNotForwarded refuses a name that a Kubernetes volume has left.
	CheckNotForwarded(ctx context.Context, volume, path string) error
}

func moveRoutes(b Moves) []Route {
	if b == nil {
		return nil
	}
	return []Route{
		value1("GET /v1/moves", b.ImageMoves, queryValue("volume")).
			token(viewer).volumeToken(queryVolume, unfiltered).console(api.WebReadOnly),
		value1("POST /v1/moves", b.MoveImage, body[api.MoveImage]()).
			token(operator).volumeToken(withBody(moveInScope), unfiltered).console(api.WebAdmin),
		value1("GET /v1/moves/{id}", b.ImageMove, pathValue("id")).token(viewer).volumeToken(unchecked, unfiltered),
		value2("DELETE /v1/moves/{id}", b.CancelImageMove, pathValue("id"), forceArg).
			token(operator).volumeToken(unchecked, unfiltered).console(api.WebAdmin),
		value2("POST /v1/volumes/{volume}/drain", b.DrainVolume, volumeArg, body[api.DrainVolume]()).
			token(admin).console(api.WebAdmin),
		value1("DELETE /v1/volumes/{volume}/drain", b.CancelDrain, volumeArg).token(admin).console(api.WebAdmin),
		value1("GET /v1/forwards", b.Forwards, queryValue("path")).token(viewer).volumeToken(unchecked, unfiltered),
		action3("DELETE /v1/forwards/{volume}/{path}", b.DeleteForward, volumeArg, pathArg, forceArg).token(admin),
	}
}

func moveInScope(c *checkedRequest, r api.MoveImage) error { return c.checkObjects(r.Image, r.To) }

// imagesWithForwards does not call an image or a snapshot missing that has moved. A CSI driver of an older release
// would take it for deleted.
type imagesWithForwards struct {
	imageBackend
	moves Moves
}

// imageBackend is Images under a name that is not that of its method.
type imageBackend = Images

func withForwards(images Images, moves Moves) Images {
	if moves == nil {
		return images
	}
	return imagesWithForwards{imageBackend: images, moves: moves}
}

// DeleteImage implements Images.
func (b imagesWithForwards) DeleteImage(ctx context.Context, volume, path string, force bool) error {
	return b.explain(ctx, volume, path, b.imageBackend.DeleteImage(ctx, volume, path, force))
}

// DeleteSnapshot implements Snapshots.
func (b imagesWithForwards) DeleteSnapshot(ctx context.Context, volume, path, name string, force bool) error {
	return b.explain(ctx, volume, path, b.imageBackend.DeleteSnapshot(ctx, volume, path, name, force))
}

func (b imagesWithForwards) explain(ctx context.Context, volume, path string, err error) error {
	if api.CodeOf(err) != api.NotFound {
		return err
	}
	return cmp.Or(b.moves.CheckNotForwarded(ctx, volume, path), err)
}

// moveListLimit is how long a list of jobs waits for the moves.
const moveListLimit = 2 * time.Second

// jobsWithMoves shows moves among the jobs. They belong to no node, so package jobs does not know them.
type jobsWithMoves struct {
	ClusterJobs
	moves Moves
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

// ListJobs implements ClusterJobs. Without the database it still lists the others.
func (b jobsWithMoves) ListJobs(ctx context.Context, all bool) ([]api.Job, error) {
	jobs, err := b.ClusterJobs.ListJobs(ctx, all)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, moveListLimit)
	defer cancel()
	moves, _ := b.moves.ImageMoves(ctx, "")
	for i := range moves {
		if all || !moves[i].State.Ended() {
			jobs = append(jobs, jobOfMove(&moves[i]).Job)
		}
	}
	slices.SortStableFunc(jobs, func(a, b api.Job) int { return a.Since.Compare(b.Since) })
	return jobs, nil
}

// Job implements ClusterJobs.
func (b jobsWithMoves) Job(ctx context.Context, id string) (api.JobDetail, error) {
	j, err := b.ClusterJobs.Job(ctx, id)
	if api.CodeOf(err) != api.NotFound {
		return j, err
	}
	m, moveErr := b.moves.ImageMove(ctx, id)
	if moveErr != nil {
		return j, cmp.Or(unlessNotFound(moveErr), err)
	}
	return jobOfMove(&m), nil
}

// CancelJob implements ClusterJobs. As with other jobs, what cannot stop safely is completed.
func (b jobsWithMoves) CancelJob(ctx context.Context, id string) error {
	err := b.ClusterJobs.CancelJob(ctx, id)
	if api.CodeOf(err) != api.NotFound {
		return err
	}
	_, moveErr := b.moves.CancelImageMove(ctx, id, false)
	if moveErr == nil || api.CodeOf(moveErr) == api.Refused {
		return nil
	}
	return cmp.Or(unlessNotFound(moveErr), err)
}

func unlessNotFound(err error) error {
	if api.CodeOf(err) == api.NotFound {
		return nil
	}
	return err
}
