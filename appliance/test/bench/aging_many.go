package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// linearSlack is the noise that is allowed on top of linear growth.
const linearSlack = 1.25

// linearBar bounds the ratio of a cost with many images to that with few.
func linearBar(few, many int) figureBar { return atMost(linearSlack * float64(many) / float64(few)) }

// manyCosts names what fleetCost holds. The first manyTimes of them are times, and the others are counts.
var manyCosts = [...]string{
	"opening, ms", "move, ms", "takeover after a kill, ms",
	"lunard's memory, MiB", "lunard's descriptors", "disk reads of a move", "disk reads of a takeover",
}

const manyTimes = 3

type fleetCost [len(manyCosts)]float64

// imageFleet is a cluster of two nodes that exports clones of one image.
type imageFleet struct {
	cluster *lab.Cluster
	// stays leads the database, and so can take over alone. The hosts use it.
	stays, dies *lab.ClusterNode
	original    agingImage
	sessions    []*load.Session // one for each clone
	opening     time.Duration   // of all clones so far
}

// measureManyImages grows a cluster of aged images and one of fresh images in turns.
func (r *agingRun) measureManyImages(ctx context.Context) error {
	aged, err := r.startFleet(ctx, agingRounds)
	if err != nil {
		return err
	}
	defer aged.logout()
	return r.inLab(r.lab.Path("fresh"), func() error {
		fresh, err := r.startFleet(ctx, 0)
		if err != nil {
			return err
		}
		defer fresh.logout()
		return r.compareFleets(ctx, aged, fresh)
	})
}

func (r *agingRun) compareFleets(ctx context.Context, aged, fresh *imageFleet) error {
	counts := [...]int{r.images / 4, r.images / 2, r.images}
	var old, young [len(counts)]fleetCost
	for i, count := range counts {
		fmt.Fprintln(os.Stderr, count, "images")
		var err error
		if old[i], err = aged.costWith(ctx, count); err != nil {
			return fmt.Errorf("%d aged images: %w", count, err)
		}
		if young[i], err = fresh.costWith(ctx, count); err != nil {
			return fmt.Errorf("%d fresh images: %w", count, err)
		}
	}
	for i, name := range manyCosts {
		bar := linearBar(counts[0], r.images)
		if r.countsOnly && i < manyTimes {
			bar = noBar
		}
		r.table.add(fmt.Sprintf("%s: %d aged ÷ fresh", name, r.images), old[2][i]/young[2][i], noBar,
			"fresh %.0f, %.0f, %.0f with %v", young[0][i], young[1][i], young[2][i], counts)
		r.table.add(fmt.Sprintf("%s: %d aged ÷ %d", name, r.images, counts[0]), old[2][i]/old[0][i],
			bar, "aged %.0f, %.0f, %.0f", old[0][i], old[1][i], old[2][i])
	}
	return nil
}

// startFleet ages the original for so many rounds.
func (r *agingRun) startFleet(ctx context.Context, rounds int) (*imageFleet, error) {
	size := r.size / 8
	c, err := r.lab.Cluster(ctx, lab.ClusterConfig{Nodes: 2, Size: agedRoom(size) + volumeOverhead, Profile: "default"})
	if err != nil {
		return nil, err
	}
	stays, err := c.Leader(ctx)
	if err != nil {
		return nil, err
	}
	volume := api.AddVolume{Device: stays.Path.Path, Name: lab.ClusterVolume, Format: "xfs", AllowUnfenced: true}
	if _, err := stays.API.AddVolume(ctx, volume); err != nil {
		return nil, err
	}
	f := &imageFleet{cluster: c, stays: stays, dies: c.Others(stays)[0]}
	n := &agingNode{Lunard: stays.Lunard, api: stays.API, client: r.client}
	if err := n.setFormat(ctx, lab.ClusterVolume, r.format); err != nil {
		return nil, err
	}
	if f.original, err = n.agedImage(ctx, "original", size, rounds); err != nil {
		return nil, err
	}
	return f, errors.Join(n.awaitFinished(ctx), f.original.close(ctx))
}

func (f *imageFleet) logout() {
	for _, s := range f.sessions {
		s.Close()
	}
}

// costWith opens clones until there are count. It then moves the volume away and kills its
// coordinator; each lasts until all images have answered a read.
func (f *imageFleet) costWith(ctx context.Context, count int) (cost fleetCost, err error) {
	var last agingImage
	for len(f.sessions) < count {
		last = f.original.node.image(fmt.Sprint("clone", len(f.sessions)), f.original.size)
		if err := f.add(ctx, last); err != nil {
			return cost, err
		}
	}
	if err := f.dies.AwaitLUN(ctx, last.target); err != nil {
		return cost, err
	}
	move, moveReads, err := f.measure(func() error { return errors.Join(f.cluster.Move(ctx, f.dies), f.readAll()) })
	if err != nil {
		return cost, fmt.Errorf("move: %w", err)
	}
	takeover, takeoverReads, err := f.measure(func() error { f.dies.Kill(); return f.readAll() })
	if err != nil {
		return cost, fmt.Errorf("takeover: %w", err)
	}
	memory, err := residentMiB(f.stays.PID())
	if err != nil {
		return cost, err
	}
	descriptors, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", f.stays.PID()))
	if err != nil {
		return cost, err
	}
	if err := f.dies.Start(ctx); err != nil {
		return cost, err
	}
	cost = fleetCost{
		milliseconds(f.opening), milliseconds(move), milliseconds(takeover),
		memory, float64(len(descriptors)), moveReads, takeoverReads,
	}
	return cost, f.dies.AwaitLUN(ctx, last.target)
}

// measure returns the duration of work, and the read requests of both nodes.
func (f *imageFleet) measure(work func() error) (took time.Duration, reads float64, err error) {
	c, err := lab.CountRequests(func() (err error) {
		took, err = timed(work)
		return err
	}, f.stays.Path.Path, f.dies.Path.Path)
	return took, float64(c.Reads), err
}

func (f *imageFleet) add(ctx context.Context, im agingImage) error {
	if err := im.clone(ctx, f.original.name); err != nil {
		return err
	}
	took, err := timed(func() error { return im.open(ctx) })
	if err != nil {
		return err
	}
	f.opening += took
	s, err := im.login(ctx, 1)
	if err == nil {
		f.sessions = append(f.sessions, s)
	}
	return err
}

func (f *imageFleet) readAll() error {
	return sideBySide(len(f.sessions), func(i int) error { return readBlock(f.sessions[i], 0) })
}
