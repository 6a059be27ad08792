package main

import (
	"context"
	"errors"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// agedBars are the bars of an image beside its fresh twin.
type agedBars struct {
	extents            figureBar // per GiB
	sequential, random figureBar // reads, as a share of the twin's
	answer             figureBar // of snapshot create, in milliseconds
}

var workloadBars = agedBars{atMost(16384), atLeast(0.85), atLeast(0.9), atMost(500)}

// barsOfWorkload demands more of copy-before-write snapshots, under which an image keeps its blocks.
func (o *agingOptions) barsOfWorkload() agedBars {
	bars := workloadBars
	if o.format != api.FormatReflink {
		bars.sequential = atLeast(0.95)
	}
	return bars
}

// snapshotRounds is the number of snapshots of which the median time counts.
const snapshotRounds = 3

// twinImages are an image under test and one that was only filled, on one volume.
type twinImages struct{ aged, fresh agingImage }

// startTwins ages an image with a unit of copying; unless that is the default unit, under reflink snapshots, which fragment
// the image. The twin is no larger than -mib, to save space.
func (r *agingRun) startTwins(ctx context.Context, size, unit int64) (t twinImages, err error) {
	twinSize := min(size, r.size)
	n, err := r.startNode(ctx, agedRoom(size)+twinSize)
	if err != nil {
		return t, err
	}
	if unit != clusterSize {
		if err := errors.Join(n.setUnit(ctx, unit), n.UseReflinks(ctx, lab.ClusterVolume)); err != nil {
			return t, err
		}
	}
	if t.fresh, err = n.freshImage(ctx, "fresh", twinSize); err != nil {
		return t, err
	}
	if t.aged, err = n.agedImage(ctx, "aged", size, agingRounds); err != nil {
		return t, err
	}
	return t, n.awaitFinished(ctx)
}

func (r *agingRun) measureWorkload(ctx context.Context) error { return r.measureSize(ctx, r.size) }

func (r *agingRun) measureOtherSizes(ctx context.Context) (err error) {
	for _, size := range r.growth {
		dir := r.lab.Path(fmt.Sprint(size >> 20))
		err = errors.Join(err, r.inLab(dir, func() error { return r.measureSize(ctx, size) }))
	}
	return err
}

func (r *agingRun) measureSize(ctx context.Context, size int64) error {
	t, err := r.startTwins(ctx, size, clusterSize)
	if err != nil {
		return err
	}
	label := fmt.Sprintf("%d MiB", size>>20)
	if err := r.compareTwins(ctx, label, t, r.barsOfWorkload()); err != nil {
		return err
	}
	if err := r.compareSnapshots(ctx, label+", open", t, snapshotRounds); err != nil {
		return err
	}
	if err := errors.Join(t.aged.close(ctx), t.fresh.close(ctx)); err != nil {
		return err
	}
	return r.compareSnapshots(ctx, label+", closed", t, snapshotRounds)
}

// measureHealing ages an image block by block, which shows what the default unit gains and costs.
// It then defragments the image while a host writes to it and reads from it.
func (r *agingRun) measureHealing(ctx context.Context) error {
	t, err := r.startTwins(ctx, r.size, smallBlock)
	if err != nil {
		return err
	}
	if err := r.compareTwins(ctx, "unit 4 KiB", t, agedBars{}); err != nil {
		return err
	}
	if err := r.compareSnapshots(ctx, "unit 4 KiB, open", t, 1); err != nil {
		return err
	}
	if err := t.aged.node.setUnit(ctx, clusterSize); err != nil {
		return err
	}
	s, err := t.aged.login(ctx, 0)
	if err != nil {
		return err
	}
	took, longest, err := probeDuring(ctx, []probeCycle{blockProbes(s, r.size)}, 0, t.aged.defragment)
	s.Close()
	if err != nil {
		return err
	}
	r.table.add("healing, s", took.Seconds(), noBar, "")
	r.table.add("healing: longest I/O of that image, ms", milliseconds(max(longest[readProbe], longest[writeProbe])),
		noBar, "")
	return r.compareTwins(ctx, "healed", t, workloadBars)
}

// measureHoles runs the workload's writes on a thin image without snapshots. Its extents may merge
// as it fills, so the greatest count after a round is taken.
func (r *agingRun) measureHoles(ctx context.Context) error {
	n, err := r.startNode(ctx, r.size)
	if err != nil {
		return err
	}
	im, err := n.thinImage(ctx, "thin", r.size)
	if err != nil {
		return err
	}
	most := 0
	for round := range agingRounds {
		offsets := roundOffsets(r.size, round)
		if err := im.writeBlocks(ctx, offsets); err != nil {
			return err
		}
		count, errCount := im.extents()
		info, err := n.api.Image(ctx, im.name)
		if err = errors.Join(errCount, err); err != nil {
			return err
		}
		most = max(most, count)
		if round == 0 {
			r.table.add("holes: allocated ÷ written, first round", float64(info.Allocated)/float64(len(offsets)*smallBlock),
				noBar, "%d MiB for %d writes", info.Allocated>>20, len(offsets))
		}
	}
	r.table.add("holes: extents per GiB", perGiB(most, r.size), workloadBars.extents, "%d in %d MiB", most, r.size>>20)
	return nil
}

// compareTwins adds the rows of extents, space and reads.
func (r *agingRun) compareTwins(ctx context.Context, label string, t twinImages, bars agedBars) error {
	aged, errAged := t.aged.extents()
	fresh, errFresh := t.fresh.extents()
	space, err := t.aged.node.api.SnapshotSpace(ctx, lab.ClusterVolume)
	if err == nil && space.Measured.IsZero() {
		space, err = t.aged.node.api.MeasureSnapshots(ctx, lab.ClusterVolume)
	}
	if err = errors.Join(errAged, errFresh, err); err != nil {
		return err
	}
	r.table.add(label+": extents per GiB", perGiB(aged, t.aged.size), bars.extents, "%d, fresh %d", aged, fresh)
	if !space.Measured.IsZero() {
		r.table.add(label+": held by snapshots ÷ size", float64(space.Held)/float64(t.aged.size), noBar,
			"%d MiB in %d", space.Held>>20, space.Snapshots)
	}
	return r.compareReads(ctx, label, t, bars)
}

// inTurns calls fn for both twins in each round, in changing order, and returns the medians.
func (t twinImages) inTurns(rounds int, fn func(agingImage) (float64, error)) (aged, fresh float64, err error) {
	var values [2][]float64
	for turn := range 2 * rounds {
		which := (turn + turn/2) % 2
		value, err := fn([]agingImage{t.aged, t.fresh}[which])
		if err != nil {
			return 0, 0, err
		}
		values[which] = append(values[which], value)
	}
	return median(values[0]), median(values[1]), nil
}

// barRoundsFactor multiplies the rounds of reads that have a bar. The medians of five rounds differ by more than a tenth
// between images with equal layouts, which is more than the bars allow.
const barRoundsFactor = 5

// compareReads adds the reads with bars, each followed by a row that explains it: fio shows what
// the files allow, and the batching client what libiscsi hides.
func (r *agingRun) compareReads(ctx context.Context, label string, t twinImages, bars agedBars) error {
	if r.countsOnly {
		return nil
	}
	sequential := Workload{Block: 1 << 20, Depth: 4, Connections: 1}
	random := Workload{Random: true, Block: smallBlock, Depth: 32, Connections: 1}
	for _, row := range []struct {
		name   string
		client string // "" is fio
		load   Workload
		bar    figureBar
	}{
		{"sequential reads ÷ fresh", r.client, sequential, bars.sequential},
		{"the same by fio on the files", "", sequential, noBar},
		{"random reads ÷ fresh", r.client, random, bars.random},
		{"the same, batched", r.batch, random, noBar},
	} {
		rounds := r.rounds
		if row.bar != noBar {
			rounds *= barRoundsFactor
		}
		aged, fresh, err := t.inTurns(rounds, func(im agingImage) (float64, error) {
			if row.client == "" {
				s, err := (&fioImage{path: im.file(), size: im.size}).run(ctx, row.load, r.seconds)
				return s.IOPS, err
			}
			s, err := im.run(ctx, row.client, row.load, r.seconds)
			return s.IOPS, err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", row.name, err)
		}
		r.table.add(label+": "+row.name, aged/fresh, row.bar, "%.0f ÷ %.0f IOPS", aged, fresh)
	}
	return r.compareOrders(ctx, label, t, sequential)
}

// compareOrders adds what the disk gives for whole MiBs that do not follow each other, from the fresh file.
// That is what an aged image would have with a unit of 1 MiB.
func (r *agingRun) compareOrders(ctx context.Context, label string, t twinImages, load Workload) error {
	scattered, inOrder, err := t.inTurns(r.rounds, func(im agingImage) (float64, error) {
		load.Random = im.name == t.aged.name
		s, err := (&fioImage{path: t.fresh.file(), size: t.fresh.size}).run(ctx, load, r.seconds)
		return s.IOPS, err
	})
	if err != nil {
		return err
	}
	r.table.add(label+": fio, whole MiBs at random ÷ in order", scattered/inOrder, noBar,
		"%.0f ÷ %.0f IOPS", scattered, inOrder)
	return nil
}

// compareSnapshots adds the times until a snapshot is answered, and until it is finished. The second
// is that of a snapshot that is waited for, since a listing reads extents itself.
func (r *agingRun) compareSnapshots(ctx context.Context, label string, t twinImages, rounds int) error {
	if r.countsOnly {
		return nil
	}
	for _, row := range []struct {
		name string
		take func(agingImage, context.Context, string) error
		bar  figureBar
	}{
		{"answered", agingImage.snapshot, workloadBars.answer},
		{"finished", agingImage.finishedSnapshot, noBar},
	} {
		aged, fresh, err := t.inTurns(rounds, func(im agingImage) (float64, error) {
			took, err := timed(func() error { return row.take(im, ctx, "timed") })
			return milliseconds(took), errors.Join(err, im.node.awaitFinished(ctx), im.deleteSnapshot(ctx, "timed"))
		})
		if err != nil {
			return err
		}
		r.table.add(label+": snapshot "+row.name+", ms", aged, row.bar, "fresh %.0f", fresh)
	}
	return nil
}
