package model

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

const (
	maxGrowth = 64 // sectors, at a time
	movePoll  = 50 * time.Millisecond
)

// convoy is images that have their snapshots together, and each move when the others do. It belongs to one mover
// at a time.
type convoy struct {
	images    []*image
	volume    string
	snapshots []*carriedSnapshot
	doubtful  map[string]bool // names of snapshots that may exist too
	moves     map[string]bool // the IDs of its moves so far
}

func newConvoy(images ...*image) *convoy {
	return &convoy{images: images, volume: lab.ClusterVolume, doubtful: map[string]bool{}, moves: map[string]bool{}}
}

func (c *convoy) destination() string {
	if c.volume == lab.ClusterVolume {
		return lab.OtherVolume
	}
	return lab.ClusterVolume
}

// carriedSnapshot has no data until it is first read, which is after a move.
type carriedSnapshot struct {
	snapshot
	instant copyWindows
	taken   time.Time
}

// learnTime notes the time with which the snapshot is first listed.
func (s *carriedSnapshot) learnTime(listed []api.Snapshot) {
	if i := slices.IndexFunc(listed, func(l api.Snapshot) bool { return l.Name == s.name }); i >= 0 && s.taken.IsZero() {
		s.taken = listed[i].Taken
	}
}

// mover is an operator that moves images.
type mover struct {
	*worker
	run *movingRun
}

// sideOrder is something that a mover does while moves are under way.
type sideOrder func(*mover, *convoy, []api.ImageMove) error

var sideOrders = []sideOrder{
	nil, nil, (*mover).snapshotMidway, (*mover).snapshotMidway, (*mover).deleteMidway, (*mover).growMidway,
	(*mover).cancelMidway,
}

// moveSome moves the convoy that has rested longest. Some moves are slow, so that hosts and faults meet their copy.
func (w *mover) moveSome() error {
	c := w.run.resting.list()[0]
	if !w.run.resting.take(c) {
		return errSkipped
	}
	defer w.run.resting.add(c)
	if len(c.snapshots) >= maxSnapshots {
		if err := w.dropOldest(c); err != nil {
			return err
		}
	}
	if err := w.setFormat(c.volume, w.someFormat()); err != nil {
		return err
	}
	if w.oneIn(4) {
		if err := w.takeOn(c, c.volume); !tolerable(err) {
			return err
		}
	}
	return w.travel(c, oneOf(w.random, []int64{0, 0, 0, 4 * mib}), oneOf(w.random, sideOrders))
}

// travel moves a convoy to the volume where it is not, and checks what has arrived.
func (w *mover) travel(c *convoy, bandwidth int64, side sideOrder) error {
	began := time.Now()
	moves := make([]api.ImageMove, len(c.images))
	for k, im := range c.images {
		var err error
		if moves[k], err = w.start(c, im, bandwidth); err != nil {
			return err
		}
	}
	errs := make(chan error, len(moves))
	ended := slices.Clone(moves)
	for k, im := range c.images {
		watcher := &mover{worker: w.newWorker(nil), run: w.run}
		go func() { errs <- watcher.follow(im, &ended[k], began) }()
	}
	var err error
	if side != nil {
		w.sleep(w.between(0, oneOf(w.random, []time.Duration{50 * time.Millisecond, time.Second})))
		if err = side(w, c, moves); tolerable(err) {
			err = nil
		}
	}
	for range moves {
		err = cmp.Or(err, <-errs)
	}
	if err != nil {
		return err
	}
	if ended[0].State == api.MoveDone {
		c.volume = c.destination()
	}
	return inTurn(func() error { return w.checkPlace(c) }, func() error { return w.compareSnapshots(c) })
}

// start has an image's move queued, once. An order that got no answer may have done it.
func (w *mover) start(c *convoy, im *image, bandwidth int64) (move api.ImageMove, err error) {
	r := api.MoveImage{Image: c.volume + "/" + im.name, To: c.destination() + "/"}
	r.Bandwidth, r.Force = bandwidth, true
	isNew := func(m api.ImageMove) bool { return m.From == r.Image && !c.moves[m.ID] }
	err = w.demand("move "+r.Image, func(ctx context.Context, client *api.Client) error {
		all, err := client.ImageMoves(ctx, c.volume)
		if i := slices.IndexFunc(all, isNew); err != nil || i >= 0 {
			if err == nil {
				move = all[i]
			}
			return err
		}
		asked := time.Now()
		plan, err := client.MoveImage(ctx, r)
		switch {
		case err == nil:
			move = *plan.Move
		case !w.run.calmSince(asked):
			return api.Errorf(api.Unavailable, "%v", err)
		default:
			w.logf("move %s: %v", r.Image, err)
		}
		return err
	})
	c.moves[move.ID] = true
	return move, err
}

// follow waits for the end of a move, which no fault may fail, and notes its figures.
func (w *mover) follow(im *image, move *api.ImageMove, began time.Time) error {
	before, after := began, time.Time{} // the swap
	for ; !move.State.Ended(); w.sleep(movePoll) {
		asked := time.Now()
		if err := w.refresh(move); err != nil {
			return err
		}
		switch {
		case time.Since(began) > patience:
			return fmt.Errorf("a move has not ended within %v: %+v", patience, *move)
		case !hasSwapped(*move):
			before = asked
		case after.IsZero():
			after = time.Now()
		}
	}
	im.note(fmt.Sprintf("move to %s: %s on %s", move.To, move.State, move.Node), began)
	switch {
	case move.State == api.MoveCanceled && move.Canceled:
		w.run.figures.add(moveCanceled)
		return nil
	case move.State != api.MoveDone, len(move.Warnings) > 0:
		return fmt.Errorf("a move has ended as %+v", *move)
	}
	w.run.figures.add(moveDone)
	calm := w.run.calmSince(began)
	if !calm {
		w.run.figures.add(moveAcrossFault)
	}
	isOfImage := func(lun string) bool { return lun == fmt.Sprint(im.lun) }
	longest := w.run.commands.Longest(load.Direct, before, after, isOfImage)
	w.run.figures.addSwap(calm, time.Duration(move.LongestHoldNS), longest.Took)
	return nil
}

func hasSwapped(m api.ImageMove) bool { return m.State == api.MoveFinishing || m.State == api.MoveDone }

func (w *mover) refresh(move *api.ImageMove) error {
	return w.query("look at the move of "+move.From, func(ctx context.Context) error {
		now, err := w.node().API.ImageMove(ctx, move.ID)
		if err == nil {
			*move = now
		}
		return err
	})
}

// checkPlace demands that the images and their snapshots are on their volume, and not on the other.
func (w *mover) checkPlace(c *convoy) error {
	images, snapshots, err := w.listBothVolumes()
	if err != nil {
		return err
	}
	var want, found []string
	for _, im := range c.images {
		want = append(want, c.volume+"/"+im.name)
		for _, s := range c.snapshots {
			s.learnTime(snapshots)
			want = append(want, fmt.Sprintf("%s/%s@%s of %d", c.volume, im.name, s.name, s.taken.UnixNano()))
		}
	}
	has := func(path string) bool {
		return slices.ContainsFunc(c.images, func(im *image) bool { return im.name == path })
	}
	for _, im := range images {
		if has(im.Path) {
			found = append(found, im.Name())
		}
	}
	for _, s := range snapshots {
		switch {
		case !has(s.Path):
		case c.doubtful[s.Name]:
			err = errors.Join(err, w.removeSnapshot(s.FullName()))
		default:
			found = append(found, fmt.Sprintf("%s of %d", s.FullName(), s.Taken.UnixNano()))
		}
	}
	clear(c.doubtful)
	slices.Sort(want)
	if slices.Sort(found); !slices.Equal(found, want) {
		return fmt.Errorf("after a move the volumes have\n%q, not\n%q", found, want)
	}
	return err
}

func (w *mover) listBothVolumes() (images []api.Image, snapshots []api.Snapshot, err error) {
	for _, name := range w.volumes {
		err = errors.Join(err, w.demand("list "+name, func(ctx context.Context, c *api.Client) error {
			itsImages, imagesErr := c.Images(ctx, name)
			itsSnapshots, err := c.Snapshots(ctx, name)
			if err = cmp.Or(imagesErr, err); err == nil {
				images, snapshots = append(images, itsImages...), append(snapshots, itsSnapshots...)
			}
			return err
		}))
	}
	return images, snapshots, errors.Join(err, checkStates(snapshots))
}

func (w *mover) removeSnapshot(name string) error {
	return w.demand("delete "+name, func(ctx context.Context, c *api.Client) error {
		return c.DeleteSnapshot(ctx, name, true)
	}, api.NotFound)
}

// takeOn tries once to take a snapshot of a convoy that may be on that volume.
func (w *mover) takeOn(c *convoy, volumeName string) error {
	if c.images[0] == w.run.counter.image { // the model does not know its past
		return errSkipped
	}
	s := &carriedSnapshot{snapshot: snapshot{name: fmt.Sprint("s", w.nextVersion()), images: c.images}}
	r := api.CreateSnapshot{Name: s.name}
	for _, im := range c.images {
		s.instant, r.Images = append(s.instant, im.watch(im.all())), append(r.Images, volumeName+"/"+im.name)
	}
	defer s.instant.close()
	defer c.images[0].note("snapshot "+s.name+" on "+volumeName, time.Now())
	err := w.try(w.besideDenseChain(func(ctx context.Context, client *api.Client) error {
		if _, err := client.CreateSnapshot(ctx, r); err != nil {
			return err
		}
		listed, _ := client.Snapshots(ctx, volumeName) // it may have left by now
		s.learnTime(listed)
		return nil
	}))
	if err != nil {
		c.doubtful[s.name] = true
		return err
	}
	c.snapshots = append(c.snapshots, s)
	return nil
}

// compareSnapshots reads the new ones. The others are read again before they are deleted, or at the end.
func (w *mover) compareSnapshots(c *convoy) error {
	for _, s := range c.snapshots {
		if s.data == nil {
			if err := w.compare(c, s); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *mover) compare(c *convoy, s *carriedSnapshot) error {
	defer w.logOut() // an idle session misses pings
	w.volume = c.volume
	copies := make([][]byte, len(s.images))
	for k := range s.images {
		var err error
		if copies[k], err = w.readSnapshot(&s.snapshot, k); err == nil && s.data != nil {
			err = s.check(k, copies[k])
		}
		if err != nil {
			return err
		}
	}
	w.run.figures.add(snapshotCompared)
	if s.data != nil {
		return nil
	}
	s.data = copies
	if err := s.instant.check(copies); err != nil {
		return fmt.Errorf("snapshot %s: %w", s.name, err)
	}
	return nil
}

func (w *mover) dropOldest(c *convoy) error {
	s := c.snapshots[0]
	c.snapshots = c.snapshots[1:]
	if err := w.compare(c, s); err != nil {
		return err
	}
	return w.removeSnapshot(c.volume + "@" + s.name)
}

func (w *mover) snapshotMidway(c *convoy, moves []api.ImageMove) error {
	err := w.takeOn(c, c.volume)
	if api.CodeOf(err) == api.NotFound {
		err = w.takeOn(c, c.destination())
	}
	return w.countIfMidway(snapshotMidway, moves[0], err)
}

// deleteMidway deletes a snapshot at the source. If that was done before the swap, it must not arrive.
func (w *mover) deleteMidway(c *convoy, moves []api.ImageMove) error {
	if len(c.snapshots) == 0 {
		return errSkipped
	}
	i := w.random.IntN(len(c.snapshots))
	name := c.snapshots[i].name
	c.snapshots, c.doubtful[name] = slices.Delete(c.snapshots, i, i+1), true
	err := w.try(func(ctx context.Context, client *api.Client) error {
		return client.DeleteSnapshot(ctx, c.volume+"@"+name, true)
	})
	for k := 0; k < len(moves) && err == nil; k++ {
		if err = w.refresh(&moves[k]); err == nil && hasSwapped(moves[k]) {
			err = errSkipped
		}
	}
	if err == nil {
		delete(c.doubtful, name)
		w.run.figures.add(deletionMidway)
	}
	return err
}

func (w *mover) growMidway(c *convoy, moves []api.ImageMove) error {
	im, began := c.images[0], time.Now()
	size := im.all().count + 1 + w.random.IntN(maxGrowth)
	if size > len(im.sectors) {
		return errSkipped
	}
	r := api.ChangeImage{Size: int64(size) * sectorSize}
	err := w.demand("grow "+im.name, func(ctx context.Context, client *api.Client) error {
		_, err := client.ChangeImage(ctx, moves[0].From, r)
		if api.CodeOf(err) == api.NotFound {
			_, err = client.ChangeImage(ctx, moves[0].To, r)
		}
		return err
	})
	if err == nil {
		im.setSize(size)
		im.note(fmt.Sprintf("grown to %d sectors", size), began)
	}
	return w.countIfMidway(growthMidway, moves[0], err)
}

func (w *mover) countIfMidway(event moveEvent, move api.ImageMove, result error) error {
	if result != nil {
		return result
	}
	err := w.refresh(&move)
	if err == nil && !move.State.Ended() {
		w.run.figures.add(event)
	}
	return err
}

// cancelMidway may come too late. The move's end tells.
func (w *mover) cancelMidway(_ *convoy, moves []api.ImageMove) error {
	if len(moves) > 1 { // it would part them
		return errSkipped
	}
	return w.try(func(ctx context.Context, c *api.Client) error {
		_, err := c.CancelImageMove(ctx, moves[0].ID, false)
		return err
	}, api.Refused, api.Invalid)
}
