package images

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/node/volumes"
)

// MoveFunc returns the latest move from a place.
type MoveFunc func(ctx context.Context, from records.ImagePlace) (records.Move, error)

// WithImage runs a change of an image. If that finds the image busy during a move, the error names the move,
// since no unmapping would help.
func (svc *Service) WithImage(
	ctx context.Context, volume, path string, change func(*volumes.Volume, *volumes.Attachment) error,
) error {
	from := records.ImagePlace{Path: path}
	err := svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		from.VolumeID = v.ID
		return change(v, att)
	})
	if err == nil || api.CodeOf(err) != api.Busy {
		return err
	}
	name := volume + "/" + path
	busy := api.Errorf(api.Busy, "image %s is being moved to another volume", name)
	switch m, unknown := svc.deps.LatestMove(ctx, from); {
	case unknown == nil && m.State == records.MoveCopying:
		return busy.WithHint("wait for the move to finish, or cancel it: lunarctl image move %s --cancel",
			terminal.ShellWord(name))
	case unknown == nil && m.State == records.MoveFinishing:
		return busy.WithHint("hosts already use the image on the new volume: lunarctl image moves")
	}
	return err
}
