package move

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// CheckNoMoves gives canceled moves cleanupLimit to remove their files, and looks every cleanupPoll.
const (
	cleanupLimit = 20 * time.Second
	cleanupPoll  = 100 * time.Millisecond
)

// errSwapped and errUnchanged end an update that would set Cancel.
var (
	errSwapped   = errors.New("the image has moved")
	errUnchanged = errors.New("there is nothing to cancel")
)

// markCanceled sets Cancel. On a move that has failed, that says that the user has given it up.
func markCanceled(m *records.Move, force bool) error {
	switch {
	case m.State == records.MoveDone, m.State == records.MoveFinishing && !force && !m.Cancel:
		return errSwapped
	case m.Cancel || m.State == records.MoveCanceled:
		return errUnchanged
	}
	m.Cancel = true
	return nil
}

// cancel stores the result of markCanceled, and leaves in m what the database has.
func (svc *Service) cancel(ctx context.Context, m *records.Move, force bool) error {
	_, err := svc.store.Update(ctx, new(*m), func(now *records.Move) error {
		err := markCanceled(now, force)
		*m = *now
		return err
	})
	return err
}

// CancelImageMove serves DELETE /v1/moves/{id}.
func (svc *Service) CancelImageMove(ctx context.Context, id string, force bool) (api.ImageMove, error) {
	m, err := svc.find(ctx, id)
	if err != nil {
		return api.ImageMove{}, err
	}
	err = svc.cancel(ctx, m, force)
	out := svc.describe(m)
	if force && m.State == records.MoveFailed && (err == nil || errors.Is(err, errUnchanged)) {
		if err := svc.acceptSource(ctx, m); err != nil {
			return out, operation.APIError(err)
		}
	}
	switch {
	case errors.Is(err, errUnchanged):
		return out, nil
	case errors.Is(err, errSwapped) && m.State == records.MoveDone:
		return out, api.Errorf(api.Refused, "image %s has already moved to %s", out.From, out.To).
			WithHint("to move it back: lunarctl image move %s %s", terminal.ShellWord(out.To),
				terminal.ShellWord(out.From))
	case errors.Is(err, errSwapped):
		return out, api.Errorf(api.Refused, "image %s is already at %s, and the move is finishing", out.From, out.To).
			WithForceHint(
				"wait for the move to finish; --force leaves the snapshots that are not copied yet on the old volume")
	case err != nil:
		return out, operation.APIError(err)
	}
	text := fmt.Sprintf("the move of image %s to %s is being canceled", out.From, out.To)
	if m.State == records.MoveFailed {
		text = fmt.Sprintf("the failed move of image %s to %s was abandoned", out.From, out.To)
	}
	volume := svc.deps.Volumes.NameOf(m.From.VolumeID)
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.move", Volume: volume, Text: text})
	return out, nil
}

// acceptSource makes the old file of a move that has failed after its swap the image again.
func (svc *Service) acceptSource(ctx context.Context, m *records.Move) error {
	volume, id := svc.deps.Volumes.NameOf(m.From.VolumeID), protocol.ImageID(m.File)
	return svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		by, err := att.SupersededBy(ctx, m.From.Path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if by == "" {
			return err
		}
		removal := protocol.AttributeChange{Name: coordinator.SupersededAttribute, Remove: true}
		if err := att.IO.ChangeAttribute(ctx, m.From.Path, id, removal); err != nil {
			return err
		}
		svc.deps.Events.Record(ctx, records.Event{Kind: "image.move", Volume: volume, Text: fmt.Sprintf(
			"image %s/%s was accepted without the writes since its move to %s", volume, m.From.Path, by)})
		return nil
	})
}

// CancelDrain serves DELETE /v1/volumes/{volume}/drain. It begins with the newest, so that none starts in the place of
// a canceled one. It gives up failed moves too, but not a lost one, whose source is stale.
func (svc *Service) CancelDrain(ctx context.Context, volume string) ([]api.ImageMove, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return nil, err
	}
	all, err := svc.visible(ctx)
	if err != nil {
		return nil, err
	}
	out := []api.ImageMove{}
	for _, m := range slices.Backward(all) {
		if m.From.VolumeID != v.ID || m.Swapped() || m.State == records.MoveCanceled || m.Lost {
			continue
		}
		switch err := svc.cancel(ctx, &m, false); {
		case errors.Is(err, errSwapped) || errors.Is(err, store.ErrNotFound):
		case err != nil && !errors.Is(err, errUnchanged):
			return nil, operation.APIError(err)
		case !m.State.Ended():
			out = append(out, svc.describe(&m))
		}
	}
	if slices.Reverse(out); len(out) > 0 {
		svc.deps.Events.Record(ctx, records.Event{Kind: "volume.drain", Volume: volume,
			Text: fmt.Sprintf("the drain of volume %s is being canceled: %s", volume, words.Count(len(out), "move"))})
	}
	return out, nil
}

// CheckNoMoves refuses a volume with moves that have not ended and are not canceled. It waits a while for the
// canceled ones, but not for ever: the volume that they need may be lost.
func (svc *Service) CheckNoMoves(ctx context.Context, volume string) error {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return err
	}
	for end := time.Now().Add(cleanupLimit); ; {
		all, err := svc.store.List(ctx)
		if err != nil {
			return operation.APIError(err)
		}
		all = slices.DeleteFunc(all, func(m records.Move) bool { return m.State.Ended() || !m.Involves(v.ID) })
		if i := slices.IndexFunc(all, func(m records.Move) bool { return !m.Cancel }); i >= 0 {
			from := svc.nameOf(all[i].From)
			return api.Errorf(api.Busy, "volume %s has %s in progress, such as the move of %s to %s", v.Name(),
				words.Count(len(all), "move"), from, svc.nameOf(all[i].To)).
				WithHint("`lunarctl image moves %s` lists them; wait, or: lunarctl image move %s --cancel",
					v.Name(), terminal.ShellWord(from))
		}
		if len(all) == 0 || time.Now().After(end) {
			return nil
		}
		if err := clock.Sleep(ctx, cleanupPoll); err != nil {
			return operation.APIError(err)
		}
	}
}
