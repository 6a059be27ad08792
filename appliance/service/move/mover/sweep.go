package mover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// sweepInterval is how often a coordinator looks for the files of moves that have ended.
const sweepInterval = 30 * time.Second

// moveID tells a move's folder from what a user may have put there under an older release.
var moveID = regexp.MustCompile(`^[0-9a-f]{16}$`)

// RunSweeper removes the files of moves that have ended. It is a failover.TermWork.
func (svc *Service) RunSweeper(ctx context.Context, v *volumes.Volume, c *coordinator.Parts) {
	for clock.Sleep(ctx, clock.UntilTick(sweepInterval)) == nil {
		if err := svc.sweep(ctx, v, c.Volume); err != nil && !isAbsent(err) {
			svc.deps.Log.Debug("the files of moves are not swept yet", "volume", v.Name(), "error", err)
		}
	}
}

// sweep removes what moves have left on a volume that was away at their end. None of it is the only copy of anything.
func (svc *Service) sweep(ctx context.Context, v *volumes.Volume, c coordinator.Volume) error {
	folders, err := c.Folder(ctx, path.Clean(protocol.MoveFolder)) // first, so that each has its record by now
	if err != nil || len(folders) == 0 {
		return err
	}
	moves, err := svc.deps.DB.MoveStore().List(ctx)
	if err != nil {
		return err
	}
	side, err := svc.sideOf(ctx, v.ID)
	for _, f := range folders {
		inUse := func(m records.Move) bool { return !m.State.Ended() && folderOf(&m) == f.Path }
		if err == nil && moveID.MatchString(path.Base(f.Path)) && isFolder(&f) && !slices.ContainsFunc(moves, inUse) {
			err = side.remove(ctx, f)
		}
	}
	return err
}

// endStranded ends a move whose source has been ejected, so that no coordinator will.
func (svc *Service) endStranded(ctx context.Context, m *records.Move) {
	coordinates := svc.deps.Failover.Coordinates(svc.deps.Volumes.ByID(m.To.VolumeID))
	if !coordinates && !svc.isEjected(ctx, m.To.VolumeID) || !svc.isEjected(ctx, m.From.VolumeID) {
		return
	}
	_, _ = svc.end(ctx, m, func(m *records.Move) error {
		switch {
		case m.Swapped():
			warn(m, "the source was ejected: it may still have the old file and snapshots of the image")
			return nil
		case m.Arrival != 0:
			warn(m, leftCopy)
		}
		m.Failure = cmp.Or(m.Failure, "the source was ejected")
		return nil
	})
}

const leftCopy = "the destination may have a copy under the new name, which lacks the last writes"

func (svc *Service) isEjected(ctx context.Context, volumeID string) bool {
	ctx, cancel := context.WithTimeout(ctx, operation.RecordTimeout)
	defer cancel()
	_, err := svc.deps.DB.Volume(ctx, volumeID)
	return errors.Is(err, store.ErrNotFound)
}

// A move keeps maxWarnings warnings. If it has more, moreWarnings follows them.
const (
	maxWarnings  = 16
	moreWarnings = "further warnings are omitted: `lunarctl snapshot list` shows where the snapshots are"
)

func warn(m *records.Move, text string) {
	switch {
	case slices.Contains(m.Warnings, text):
	case len(m.Warnings) < maxWarnings:
		m.Warnings = append(m.Warnings, text)
	case len(m.Warnings) == maxWarnings:
		m.Warnings = append(m.Warnings, moreWarnings)
	}
}

// errEnded refuses a change of a move that has ended.
var errEnded = errors.New("the move has ended")

// end gives a move its final state, after a last change, and logs that.
func (svc *Service) end(ctx context.Context, m *records.Move, change func(*records.Move) error) (records.Move, error) {
	moves := svc.deps.DB.MoveStore()
	ended, err := moves.Update(ctx, m, func(m *records.Move) error {
		if m.State.Ended() {
			return errEnded
		}
		if err := change(m); err != nil {
			return err
		}
		switch {
		case m.State.Ended(): // by change
		case m.Swapped():
			m.State, m.Total, m.Failure = records.MoveDone, m.Done, ""
		case m.Cancel:
			m.State, m.Failure = records.MoveCanceled, ""
		default:
			m.State = records.MoveFailed
		}
		m.Ended, m.Waiting, m.Step, m.Snapshots = time.Now().UTC(), "", records.MoveStep{}, nil
		return nil
	})
	if err != nil {
		return records.Move{}, err
	}
	svc.deps.Events.Record(ctx, svc.endEvent(&ended))
	all, _ := moves.List(ctx)
	surplus := surplusOf(all)
	for i := range surplus {
		_ = moves.Forget(ctx, &surplus[i]) // or the next end does
	}
	return ended, nil
}

// surplusOf returns the ended moves that are too old to be remembered. Failed ones are counted by themselves, so
// that a long drain does not push its early failures out.
func surplusOf(all []records.Move) (surplus []records.Move) {
	slices.SortFunc(all, func(a, b records.Move) int { return b.Ended.Compare(a.Ended) })
	counts := map[bool]int{}
	for i := range all {
		if failed := all[i].State == records.MoveFailed; all[i].State.Ended() {
			if counts[failed]++; counts[failed] > records.MaxEndedMoves {
				surplus = append(surplus, all[i])
			}
		}
	}
	return surplus
}

func (svc *Service) endEvent(m *records.Move) records.Event {
	names := svc.deps.Volumes.Names()
	from := cmp.Or(names[m.From.VolumeID], "?") + "/" + m.From.Path
	to := cmp.Or(names[m.To.VolumeID], "?") + "/" + m.To.Path
	e := records.Event{Kind: "image.move", Volume: names[m.From.VolumeID], By: m.By}
	switch {
	case m.Lost:
		e.Text = fmt.Sprintf("the move of image %s to %s has failed: %s", from, to, m.Failure)
	case m.State == records.MoveDone:
		e.Volume, e.Text = names[m.To.VolumeID], fmt.Sprintf("image %s is now %s", from, to)
	case m.State == records.MoveCanceled:
		e.Text = fmt.Sprintf("image %s was not moved: its move to %s was canceled", from, to)
	default:
		e.Text = fmt.Sprintf("image %s was not moved: its move to %s has failed: %s", from, to, m.Failure)
	}
	for _, warning := range m.Warnings {
		e.Text += "; " + warning
	}
	return e
}
