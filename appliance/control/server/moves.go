package server

import (
	"cmp"
	"context"

	"lunar/appliance/api"
	"lunar/appliance/service/move"
)

// moveRoutes relies on the service to show a volume's token only the moves of which it has both volumes.
func moveRoutes(b *move.Service) []Route {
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

// withForwards does not call an image or a snapshot missing that has moved. The CSI driver would take it for
// deleted if it moves during a call.
type withForwards struct{ o *Options }

// DeleteImage deletes an image.
func (b withForwards) DeleteImage(ctx context.Context, volume, path string, force bool) error {
	return b.explain(ctx, volume, path, b.o.Images.DeleteImage(ctx, volume, path, force))
}

// DeleteSnapshot deletes a snapshot.
func (b withForwards) DeleteSnapshot(ctx context.Context, volume, path, name string, force bool) error {
	return b.explain(ctx, volume, path, b.o.Snapshots.DeleteSnapshot(ctx, volume, path, name, force))
}

func (b withForwards) explain(ctx context.Context, volume, path string, err error) error {
	if api.CodeOf(err) != api.NotFound {
		return err
	}
	return cmp.Or(b.o.Moves.CheckNotForwarded(ctx, volume, path), err)
}
