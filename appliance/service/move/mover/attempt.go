package mover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/clock"
	"lunar/internal/pace"
)

// moveAttempt is one attempt of a move. It assumes nothing of earlier ones but the record and the files.
type moveAttempt struct {
	*moveTask
	record   records.Move // as this attempt has last written it
	from, to volumeSide
	work     string                      // its folder at the destination
	copies   map[string]protocol.ImageID // the complete copies there, by their paths
	thick    bool
	lost     bool // the destination has gone after the swap
	hasClone atomic.Bool
	pacer    *pace.Pacer
}

// run returns nil if it has ended the move.
func (a *moveAttempt) run(ctx context.Context) error {
	switch {
	case a.record.Swapped():
	case a.isGivenUp():
		return a.undo(ctx)
	default:
		err := a.whileReporting(ctx, a.copyAndSwap)
		if errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) { // no further attempt mends corrupt metadata
			return fatalError{fmt.Errorf("volume %s or %s: %w", a.from.volume.Name(), a.to.volume.Name(), err)}
		}
		if err != nil {
			return err
		}
		a.stall.since = time.Now()
	}
	return a.finish(ctx)
}

// isGivenUp reports whether the move is to be undone. After its swap, it is to end without the snapshots that cannot
// follow at once.
func (a *moveAttempt) isGivenUp() bool { return a.record.Cancel || a.record.Failure != "" }

// volumeSide is one volume of a move. It is not borrowed: its calls fail once it is offline.
type volumeSide struct {
	volume *volumes.Volume
	att    *volumes.Attachment
	io     *volume.Volume
}

// sharesBlocks reports whether the volume can have clones and snapshots.
func (s volumeSide) sharesBlocks() bool {
	return s.volume.Record().Abilities().Snapshots
}

// errEjected is the failure of a move whose volume is gone.
var errEjected = fatal("the source or destination volume was ejected or replaced")

func (svc *Service) sideOf(ctx context.Context, volumeID string) (volumeSide, error) {
	v := svc.deps.Volumes.ByID(volumeID)
	if v != nil {
		att, release := v.TryBorrow()
		if release(); att != nil {
			return volumeSide{v, att, att.IO}, nil
		}
	}
	switch {
	case svc.isEjected(ctx, volumeID):
		return volumeSide{}, errEjected
	case v == nil:
		return volumeSide{}, api.Errorf(api.Unavailable, "the source or destination volume is unknown to node %s",
			svc.deps.Node)
	}
	return volumeSide{}, api.Errorf(api.Unavailable, "volume %s is offline on node %s", v.Name(), svc.deps.Node)
}

func (a *moveAttempt) findVolumes(ctx context.Context) error {
	var fromErr, toErr error
	a.from, fromErr = a.svc.sideOf(ctx, a.move.From.VolumeID)
	a.to, toErr = a.svc.sideOf(ctx, a.move.To.VolumeID)
	a.pacer = pace.New(a.move.Rate)
	stored, err := a.svc.deps.DB.Volume(ctx, a.move.To.VolumeID)
	switch {
	case err == nil && !stored.Created.Equal(a.move.ToCreated):
		a.to, toErr = volumeSide{}, errEjected
	case toErr == nil:
		toErr = err
	}
	return cmp.Or(fromErr, toErr)
}

func isAbsent(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// isUnreachable is isAbsent for a path whose folders a user may have replaced by other files.
func isUnreachable(err error) bool {
	return isAbsent(err) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) ||
		errors.Is(err, coordinator.ErrPath)
}

func unlessUnreachable(err error) error {
	if isUnreachable(err) {
		return nil
	}
	return err
}

// store changes the record, and keeps the result.
func (a *moveAttempt) store(ctx context.Context, change func(*records.Move)) error {
	m, err := a.update(ctx, change)
	if err == nil {
		a.record = m
	}
	return err
}

// whileReporting runs work, and interrupts it when the move is canceled or the source fills up.
func (a *moveAttempt) whileReporting(ctx context.Context, work func(context.Context) error) error {
	ctx, interrupt := context.WithCancelCause(ctx)
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for clock.Sleep(ctx, reportInterval) == nil {
			if err := cmp.Or(a.report(ctx), a.checkSourceRoom(ctx)); err != nil {
				interrupt(err)
			}
		}
	})
	err := work(ctx)
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	interrupt(nil)
	reporter.Wait()
	return err
}

// open opens the file at a path if it has that ID. The caller passes it to closeImages.
func (s volumeSide) open(ctx context.Context, at string, id protocol.ImageID) (*volume.Image, error) {
	im, err := s.io.OpenImage(ctx, at)
	if err == nil && im.ID() != id {
		return nil, errors.Join(&fs.PathError{Op: "open", Path: at, Err: fs.ErrNotExist}, closeImages(ctx, im))
	}
	return im, err
}

// closeImages does not give up with ctx, since nothing refers to the images afterwards. Their volumes bound the wait.
func closeImages(ctx context.Context, all ...*volume.Image) (err error) {
	for _, im := range all {
		if im != nil {
			err = errors.Join(err, im.Close(context.WithoutCancel(ctx)))
		}
	}
	return err
}
