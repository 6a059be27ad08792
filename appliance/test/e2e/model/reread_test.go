package model

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
)

// This file has the reads that the nodes' read caches serve.

const (
	// readsToHit is the number of equal reads of which the last can hit, since a read is cached at its second miss.
	readsToHit = 3

	errNoHit setback = "no hit in the read cache"
)

// popularSpan returns one of the few parts of an image that are read again and again. They stay in the caches until any
// operation changes them.
func (w *worker) popularSpan() sectorRange {
	const places = 4
	return sectorRange{mibSectors + w.random.IntN(places)*mibSectors/2, 4 * blockSectors}
}

func (w *worker) readUntilCached(n *node, im *image, s sectorRange) error {
	for range readsToHit {
		if err := w.read(n, im, s); err != nil {
			return err
		}
	}
	return nil
}

// reread sometimes changes a part of what it has read, through any node, and then reads again.
func (w *worker) reread() error {
	n, im, s := w.node(), oneOf(w.random, w.images()), w.popularSpan()
	if clones := w.clones.list(); len(clones) > 0 && w.oneIn(2) {
		im = clones[len(clones)-1] // it has the most shared blocks
	}
	if err := w.readUntilCached(n, im, s); err != nil || !w.oneIn(4) {
		return err
	}
	return claimed(im, s, func() error {
		if err := w.changePart(oneOf(w.random, newerChanges), im, s); err != nil {
			return err
		}
		return w.read(n, im, s)
	})
}

// changePart changes a sector or a block of s, which the worker has claimed, through any node.
func (w *worker) changePart(change sectorChangeFunc, im *image, s sectorRange) error {
	count := oneOf(w.random, []int{1, blockSectors})
	return change(w, w.otherThan(nil), im, sectorRange{s.first + w.random.IntN(s.count/count)*count, count})
}

// changeCachedClone clones the template, and changes blocks that all nodes have cached. The clone then takes part like
// any other image. Its success proves that hits occur beside the other workers.
func (w *worker) changeCachedClone() error {
	name, s := w.newImageName("clone"), w.popularSpan()
	if err := w.demand("clone to "+name, cloneOrder(template, name), api.Exists); err != nil {
		return err
	}
	im := &image{disk: w.model.newDisk(name, capacity, templateData()), size: initialSize, lun: w.luns.take()}
	if err := w.export(im); err != nil {
		return err
	}
	cacheErr := w.cacheEverywhere(im, s)
	result := claimed(im, s, func() error {
		w.clones.add(im) // before any change, because a blackout must find the image
		return inTurn(
			func() error { return cacheErr },
			func() error { return w.changePart(oneOf(w.random, newerChanges), im, s) },
			func() error { return w.readEverywhere(im, s) })
	})
	if !tolerable(result) {
		return result
	}
	if err := w.retireClones(); err != nil {
		return err
	}
	return result
}

// proveCacheHits waits for hits on blocks that an image shares with the template, and then overwrites one of them. On
// a mirror, it does the same with blocks of the image's own. No other worker may run.
func (w *worker) proveCacheHits() error {
	im, s := w.original(reflinkImage), w.popularSpan()
	cache := func() error {
		return w.insist("wait for hits in the read caches", func() error { return w.cacheEverywhere(im, s) })
	}
	overwrite := func() error {
		return w.insist("overwrite cached blocks", func() error {
			if err := w.write(w.node(), im, s); err != nil {
				return err
			}
			return w.readEverywhere(im, s)
		})
	}
	if err := inTurn(cache, overwrite); err != nil || !w.mirrored {
		return err
	}
	return inTurn(cache, overwrite)
}

// cacheEverywhere rereads s through all nodes with direct access, and returns errNoHit unless each of them has had a
// hit meanwhile.
func (w *worker) cacheEverywhere(im *image, s sectorRange) error {
	if err := w.insist("request delegations by a miss", func() error { return w.readEverywhere(im, s) }); err != nil {
		return err
	}
	w.sleep(retryPause)
	var result error = errNoHit
	for _, n := range w.nodesUp() {
		before, direct, err := w.cacheHitsOf(n)
		if err != nil {
			return err
		}
		if !direct {
			continue
		}
		if result = w.rereadUntilHit(n, im, s, before); result != nil {
			break
		}
	}
	return result
}

func (w *worker) rereadUntilHit(n *node, im *image, s sectorRange, hitsBefore uint64) error {
	for until := time.Now().Add(2 * time.Second); time.Now().Before(until); w.sleep(retryPause) {
		if err := w.readUntilCached(n, im, s); err != nil {
			return err
		}
		if hits, _, err := w.cacheHitsOf(n); err != nil || hits > hitsBefore {
			return err
		}
	}
	return fmt.Errorf("%w of %s", errNoHit, n.Name)
}

// cacheHitsOf returns the hits of a node since it has opened the volume, and whether it has direct access now.
func (w *worker) cacheHitsOf(n *node) (hits uint64, direct bool, err error) {
	ctx, cancel := context.WithTimeout(w.ctx, queryLimit)
	defer cancel()
	state, _, stateErr := n.State(ctx)
	counters, countersErr := n.IOCounters(ctx)
	if err := errors.Join(stateErr, countersErr); err != nil {
		return 0, false, fmt.Errorf("%w: %w", errSkipped, err)
	}
	return counters.CachedReads, state == api.Direct, nil
}
