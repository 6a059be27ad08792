package points

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A clone that the receiver lacks travels as its differences from its origin. Such a transfer has rounds. Round 0
// brings all other images. Each later round begins with a new offer: the receiver sees that its checkpoint is at the
// end, clones the work files of the origins that are now complete and durable, and only then stores the new round.
// The sender learns the round from the receiver's plan, so an interruption at any step repeats at most that step.
//
// A release that knows no origins ignores them, and copies clones in full. The plan of a transfer with rounds has
// another digest, so such a release never continues the transfer.

// checkOrigins refuses origins that are missing or form a cycle.
func (m *pointManifest) checkOrigins() error {
	byKey := m.indexByKey()
	reachedFrom := map[int]int{}
	for start := range m.Images {
		for i := start; m.Images[i].Origin != ""; {
			if from, seen := reachedFrom[i]; seen && from != start {
				break
			} else if seen {
				return errors.New("the origins of its images form a cycle")
			}
			reachedFrom[i] = start
			var found bool
			if i, found = byKey[m.Images[i].Origin]; !found {
				return errors.New("it lacks the origin of an image")
			}
		}
	}
	return nil
}

// inheritOrigins takes the origins from the last point. The first clone of a deleted image takes that image's place.
func (m *pointManifest) inheritOrigins(last *pointManifest) {
	present, before := m.indexByKey(), last.indexByKey()
	successors := map[string]string{}
	for i := range m.Images {
		im := &m.Images[i]
		for at, ok := before[im.Key]; ok && im.Origin == ""; at, ok = before[last.Images[at].Origin] {
			origin := last.Images[at].Origin
			if _, exists := present[origin]; exists || origin == "" {
				im.Origin = origin
			} else if im.Origin = successors[origin]; im.Origin == "" {
				successors[origin] = im.Key
			}
		}
	}
}

// findOrigins sets the origins of the images that the last point lacks.
func (g *groupVolume) findOrigins(ctx context.Context, s *storedPoint) error {
	last, err := g.lastPoint(ctx)
	before := last.indexByKey()
	isNew := func(im pointImage) bool { _, ok := before[im.Key]; return !ok }
	c := g.deps.Coordinator(g.volume)
	if err != nil || c == nil || !slices.ContainsFunc(s.Images, isNew) {
		return err
	}
	snapshots := g.newSnapshotIndex()
	if err := snapshots.load(ctx); err != nil {
		return err
	}
	files, condition := snapshots.find(s.Files)
	if condition != roles.Whole {
		return errBroken
	}
	var copied, fresh []protocol.Snapshot
	byFile := map[protocol.ImageID]*pointImage{}
	for i, f := range files {
		byFile[f.ID] = &s.Images[i]
		if isNew(s.Images[i]) {
			fresh = append(fresh, f)
		} else {
			copied = append(copied, f)
		}
	}
	for _, d := range snapshot.FindOrigins(ctx, c.Comparer.SampleSnapshot, copied, fresh) {
		if origin := byFile[d.Origin.ID]; origin != nil {
			byFile[d.Image.ID].Origin = origin.Key
		}
	}
	if s.checkOrigins() != nil { // the last point was deleted since the capture
		return errChanged
	}
	return ctx.Err()
}

// usableOrigins returns for each image the index of its origin, or -1 unless the point has all of the origin.
func (m *pointManifest) usableOrigins() []int {
	byKey, origins := m.indexByKey(), slices.Repeat([]int{-1}, len(m.Images))
	for i := range m.Images {
		if at, ok := byKey[m.Images[i].Origin]; ok && m.Images[at].Pending == 0 {
			origins[i] = at
		}
	}
	return origins
}

// rounds returns the round in which each image travels, and the last round.
func (m *pointManifest) rounds(holds string) (rounds []int, last int) {
	origins := m.usableOrigins()
	rounds = make([]int, len(origins))
	for i := range rounds {
		for at := i; holds[at] == holdsOrigin && origins[at] >= 0; at = origins[at] {
			rounds[i]++
		}
		last = max(last, rounds[i])
	}
	return rounds, last
}

// planDigest returns transferPlan.Point.
func (m *pointManifest) planDigest(holds string) string {
	if !strings.ContainsRune(holds, holdsOrigin) {
		return m.digest()
	}
	return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Append(nil, m.digest(), m.usableOrigins())))
}

// nextRound begins the next round of a transfer whose round is complete.
func (p *workPreparation) nextRound(ctx context.Context, plan transferPlan) (transferPlan, error) {
	rounds, last := p.manifest.rounds(plan.Holds)
	var end int64
	for i := range p.manifest.Images {
		end += layout.Sectors(p.manifest.Images[i].Size)
	}
	if plan.Round >= last || plan.From < end {
		return plan, nil
	}
	plan.Round++
	plan.From = 0
	for i, round := range rounds {
		if round != plan.Round {
			continue
		}
		if err := p.cloneOrigin(ctx, &p.manifest.Images[i], &p.manifest.Images[p.origins[i]]); err != nil {
			return plan, err
		}
	}
	return plan, p.setState(ctx, workState{Toward: plan})
}

// cloneOrigin replaces an image's work file in one step, so that the transfer can always continue.
func (p *workPreparation) cloneOrigin(ctx context.Context, im, origin *pointImage) (err error) {
	tmp := p.newTmp()
	defer func() {
		if err != nil {
			_ = p.io.Delete(context.WithoutCancel(ctx), tmp) // or removeOldTmp does
		}
	}()
	if err := p.io.Clone(ctx, path.Join(p.at, origin.Key), tmp); err != nil {
		return err
	}
	if err := p.io.Resize(ctx, tmp, origin.Size, true); err != nil { // the padding is undefined
		return err
	}
	if p.files[im.Key], err = p.io.File(ctx, tmp); err != nil {
		return err
	}
	return p.io.MoveFile(ctx, tmp, p.files[im.Key].ID, path.Join(p.at, im.Key), true)
}
