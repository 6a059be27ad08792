package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
	"lunar/internal/seeds"
)

var simulatedPaths = []string{"a", "b", "c"}

// backupSimulation backs up three images to a memoryStore.
type backupSimulation struct {
	random  *rand.Rand
	store   *memoryStore
	clock   time.Time
	content map[string][]byte // by path
	copies  map[string][]byte // by file
	lastOK  string            // the point of the last run, if that said ok
}

// run is what the service does. Some images are left out.
func (m *backupSimulation) run(ctx context.Context, keep retention.Policy) error {
	w, err := OpenWriter(ctx, m.store, volumeID, "V", false)
	if err != nil {
		return err
	}
	w.Abandon(func(*Point) bool { return true })
	w.Sweep(ctx)
	m.clock = m.clock.Add(25 * time.Minute)
	p := &Point{Taken: m.clock}
	if err := w.Begin(ctx, p); err != nil {
		return err
	}
	for i, path := range simulatedPaths {
		if i > 0 && m.random.IntN(3) == 0 {
			continue
		}
		content := m.content[path]
		content[m.random.IntN(len(content))]++
		s := Source{Image: Image{Path: path, Size: int64(len(content))}, Data: qcow2.Span(0, int64(len(content)))}
		s.Read = func(p []byte, off int64) error { copy(p, content[off:]); return nil }
		if base := w.Base(s.Image, func(*Image) bool { return true }); base != nil && w.CheckBase(base, s.Size) == nil {
			s.Base, s.Changed = base, differences(content, m.copies[base.File])
		}
		if err := w.Add(ctx, p, s); err != nil {
			return err
		}
		m.copies[p.Images[len(p.Images)-1].File] = slices.Clone(content)
	}
	if err := w.Commit(ctx, p, p.Taken); err != nil {
		return err
	}
	w.Gone = func(im *Image) bool { return im.Path == "c" }
	if _, err = w.Prune(ctx, "", keep, time.UTC); err == nil {
		m.lastOK = p.Name
	}
	return err
}

// restoreAll restores every copy, and returns the paths that have one which is listed as good, and those
// with one that restores. With strict, a copy that is listed as good must restore.
func (m *backupSimulation) restoreAll(ctx context.Context, strict bool) (good, restored map[string]bool, err error) {
	m.store.odds, m.store.steps = 0, noCrash
	good, restored = map[string]bool{}, map[string]bool{}
	points, err := Points(ctx, m.store, "")
	for _, p := range points {
		for _, f := range p.Images {
			path, got := strings.TrimPrefix(f.Image, "V/"), make([]byte, f.Size)
			var want []byte
			err := WithCopy(ctx, m.store, "V", path, p.Name, func(c *Copy) error {
				want = m.copies[c.File]
				return c.Restore(ctx, func(p []byte, off int64) error { copy(got[off:], p); return nil })
			})
			switch {
			case err == nil && !bytes.Equal(got, want):
				return nil, nil, fmt.Errorf("%s is restored with wrong data", f.File)
			case err != nil && (!errors.Is(err, qcow2.ErrDamaged) || strict && !f.Damaged):
				return nil, nil, fmt.Errorf("%s (damaged: %t): %w", f.File, f.Damaged, err)
			case strict && f.Damaged && p.Name == m.lastOK && err != nil:
				return nil, nil, fmt.Errorf("the run of %s said ok: %w", f.File, err)
			}
			good[path], restored[path] = good[path] || !f.Damaged, restored[path] || err == nil
		}
	}
	return good, restored, err
}

func simulate(ctx context.Context, seed uint64, mutant storeMutant) error {
	r := rand.New(rand.NewPCG(seed, 0))
	m := &backupSimulation{random: r, clock: time.Unix(1e9, 0)}
	m.content, m.copies = map[string][]byte{}, map[string][]byte{}
	m.store = &memoryStore{random: r, files: map[destination.Entry]*memoryFile{}, mutant: mutant}
	m.store.versioned = seed%2 == 0
	for _, path := range simulatedPaths {
		m.content[path] = bytes.Repeat([]byte(path), 4*block)
	}
	keep := retention.Policy{Last: 1 + r.IntN(2), Hourly: r.IntN(3)}
	for round := range 12 {
		m.lastOK = ""
		if err := m.round(ctx, keep); err != nil {
			return fmt.Errorf("round %d: %w", round, err)
		}
	}
	return nil
}

// round may spoil a file, and then runs a backup under faults.
func (m *backupSimulation) round(ctx context.Context, keep retention.Policy) error {
	if m.random.IntN(4) == 0 && m.store.spoil() {
		if m.random.IntN(2) == 0 { // nothing is promised yet, but a merge may meet the damage
			m.store.odds, m.store.steps = 0, noCrash
			_ = m.run(ctx, keep)
			m.lastOK = ""
		}
		if _, _, err := m.restoreAll(ctx, false); err != nil {
			return err
		}
	}
	had, _, err := m.restoreAll(ctx, true)
	if err != nil {
		return err
	}
	m.store.odds, m.store.steps = 20*m.random.IntN(4), m.random.IntN(120)
	_ = m.run(ctx, keep)
	_, has, err := m.restoreAll(ctx, true)
	for _, path := range simulatedPaths {
		if err == nil && had[path] && !has[path] {
			return fmt.Errorf("%s has lost its last good copy", path)
		}
	}
	return err
}

// TestMisbehavingDestination: each copy that is listed as good restores exactly, a run that says ok has
// written such copies, and no run takes an image's last one.
func TestMisbehavingDestination(t *testing.T) {
	for _, seed := range seeds.List(t, 20) {
		if err := simulate(t.Context(), seed, noMutant); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
}

func TestSimulationFindsMutants(t *testing.T) {
	for _, mutant := range []storeMutant{unconfirmedMove, forgottenDamage, hiddenLoss} {
		finds := func(seed uint64) bool { return simulate(t.Context(), seed, mutant) != nil }
		if !slices.ContainsFunc(seeds.Fixed(50), finds) {
			t.Errorf("mutant %d has survived", mutant)
		}
	}
}
