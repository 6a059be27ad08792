package server

import (
	"cmp"
	"context"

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

// imagesWithForwards does not call an image or a snapshot missing that has moved. The CSI driver would take it for
// deleted if it moves during a call.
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
