package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

const (
	// delayBar is by how much long work may delay the commands and the I/O of other images.
	delayBar = 200 * time.Millisecond
	// aloneTime is how long the probes run by themselves before each work.
	aloneTime      = time.Second
	otherVolume    = "Volume2"
	bystanderSize  = 16 << 20
	bystanderCount = 6
)

// longWork is an operation that grows with an image's extents.
type longWork struct {
	timedStep
	// frees is set if the kernel goes on to free a file after the answer.
	frees bool
}

// longWorks returns the operations on a closed image, in an order in which they can run.
func longWorks(im agingImage) []longWork {
	n, c := im.node, im.node.api
	first, second := n.image("clone", im.size), n.image("clone-of-snapshot", im.size)
	type ctx = context.Context
	snapshot := func(ctx ctx, name string) error { return errors.Join(im.snapshot(ctx, name), n.awaitFinished(ctx)) }
	return []longWork{
		{timedStep{"clone", func(ctx ctx) error { return first.clone(ctx, im.name) }}, false},
		{timedStep{"delete", func(ctx ctx) error { return c.DeleteImage(ctx, first.name, true) }}, true},
		{timedStep{"snapshot, closed", func(ctx ctx) error { return snapshot(ctx, "closed") }}, false},
		{timedStep{"clone of a snapshot", func(ctx ctx) error { return second.clone(ctx, im.at("closed")) }}, false},
		{timedStep{"revert", func(ctx ctx) error { return errorOf(c.Revert(ctx, im.at("closed"), true)) }}, true},
		{timedStep{"listing", func(ctx ctx) error {
			return errors.Join(errorOf(c.Images(ctx, lab.ClusterVolume)), errorOf(c.Snapshots(ctx, lab.ClusterVolume)),
				errorOf(c.SnapshotSpace(ctx, lab.ClusterVolume)))
		}}, false},
		{timedStep{"attach", func(ctx ctx) error { return errorOf(c.AttachImage(ctx, second.name, probeHost)) }}, false},
		{timedStep{"map and first read", im.open}, false},
		{timedStep{"snapshot, open", func(ctx ctx) error { return snapshot(ctx, "open") }}, false},
		{timedStep{"snapshot delete", func(ctx ctx) error { return im.deleteSnapshot(ctx, "open") }}, true},
		{timedStep{"defragment", im.defragment}, false},
	}
}

var probeHost = api.AttachImage{AttachedHost: api.AttachedHost{Initiator: iqn + "-host"}}

// measureBesideLongWork times other images' commands and I/O, alone and beside each long work.
func (r *agingRun) measureBesideLongWork(ctx context.Context) error {
	size := r.size / 2
	n, err := r.startNode(ctx, agedRoom(size)+bystanderCount*bystanderSize)
	if err != nil {
		return err
	}
	_, err = r.addVolume(ctx, n, otherVolume, bystanderSize)
	if err != nil {
		return err
	}
	crowded, err := n.crowdedImage(ctx, size)
	if err != nil {
		return err
	}
	extents, err := crowded.extents()
	if err != nil {
		return err
	}
	r.table.add("extents of the image", float64(extents), noBar, "%d MiB", size>>20)
	cycles, err := commandProbes(ctx, n)
	if err != nil {
		return err
	}
	// Its writes are first writes and overwrites alike.
	busy, err := n.thinImage(ctx, "busy", bystanderSize)
	if err != nil {
		return err
	}
	s, err := busy.login(ctx, 0)
	if err != nil {
		return err
	}
	defer s.Close()
	return r.probeWorks(ctx, append(cycles, blockProbes(s, busy.size)), longWorks(crowded))
}

// crowdedImage fragments an image by small writes under reflink snapshots, closes it, and restores the volume's settings.
func (n *agingNode) crowdedImage(ctx context.Context, size int64) (agingImage, error) {
	before, err := n.api.Volume(ctx, lab.ClusterVolume)
	if err = errors.Join(err, n.setUnit(ctx, smallBlock), n.UseReflinks(ctx, lab.ClusterVolume)); err != nil {
		return agingImage{}, err
	}
	im, err := n.agedImage(ctx, "crowded", size, keptSnapshots)
	if err != nil {
		return im, err
	}
	return im, errors.Join(n.awaitFinished(ctx), im.close(ctx), n.setUnit(ctx, clusterSize),
		n.setFormat(ctx, lab.ClusterVolume, before.SnapshotFormat))
}

func (r *agingRun) probeWorks(ctx context.Context, cycles []probeCycle, works []longWork) error {
	// Freeing a file's extents takes about as long as sharing them, which the first work does.
	var sharing time.Duration
	for i, work := range works {
		fmt.Fprintln(os.Stderr, "beside", work.name)
		_, alone, err := probeDuring(ctx, cycles, aloneTime, func(context.Context) error { return nil })
		if err != nil {
			return fmt.Errorf("before %s: %w", work.name, err)
		}
		linger := aloneTime / 4
		if work.frees {
			linger += sharing
		}
		took, beside, err := probeDuring(ctx, cycles, linger, work.do)
		if err != nil {
			return fmt.Errorf("beside %s: %w", work.name, err)
		}
		if i == 0 {
			sharing = took
		}
		step, delay := beside.worstDelay(alone)
		r.table.add("delay beside "+work.name+", ms", milliseconds(delay), atMost(milliseconds(delayBar)),
			"work %d ms; %s %d ms, alone %d%s", took.Milliseconds(), step, beside[step].Milliseconds(),
			alone[step].Milliseconds(), alsoLate(step, beside, alone))
	}
	return nil
}

// alsoLate names the steps but worst that miss the bar.
func alsoLate(worst string, beside, alone longestTimes) string {
	late := slices.DeleteFunc(slices.Sorted(maps.Keys(beside)), func(step string) bool {
		return step == worst || beside[step]-alone[step] <= delayBar
	})
	if len(late) == 0 {
		return ""
	}
	return "; also " + strings.Join(late, ", ")
}

// commandProbes creates small images, and returns the cycles of commands on them.
func commandProbes(ctx context.Context, n *agingNode) ([]probeCycle, error) {
	c := n.api
	shown, errShown := n.thinImage(ctx, "shown", bystanderSize)
	taken, errTaken := n.freshImage(ctx, "taken", bystanderSize)
	mapped, attached := n.image("mapped", bystanderSize), n.image("attached", bystanderSize)
	passing, elsewhere := n.image("passing", bystanderSize).name, otherVolume+"/attached.img"
	create := func(ctx context.Context, name string) error {
		return errorOf(c.CreateImage(ctx, api.CreateImage{Image: name, Size: bystanderSize}))
	}
	attachments := func(suffix, name string) probeCycle {
		return probeCycle{
			{"attach" + suffix, func(ctx context.Context) error { return errorOf(c.AttachImage(ctx, name, probeHost)) }},
			{"detach" + suffix, func(ctx context.Context) error {
				return c.DetachImage(ctx, name, api.DetachImage{Initiator: probeHost.Initiator})
			}},
		}
	}
	return []probeCycle{
		{
			{"image create", func(ctx context.Context) error { return create(ctx, passing) }},
			{"image resize", func(ctx context.Context) error {
				return errorOf(c.ChangeImage(ctx, passing, api.ChangeImage{Size: 2 * bystanderSize}))
			}},
			{"image delete", func(ctx context.Context) error { return c.DeleteImage(ctx, passing, false) }},
		},
		{{"image show", func(ctx context.Context) error { return errorOf(c.Image(ctx, shown.name)) }}},
		{
			{"snapshot create", func(ctx context.Context) error { return taken.snapshot(ctx, "probe") }},
			{"snapshot delete", func(ctx context.Context) error { return taken.deleteSnapshot(ctx, "probe") }},
		},
		{{"map", mapped.open}, {"unmap", mapped.close}},
		attachments("", attached.name),
		attachments(" on "+otherVolume, elsewhere),
	}, errors.Join(errShown, errTaken, create(ctx, mapped.name), create(ctx, attached.name), create(ctx, elsewhere))
}
