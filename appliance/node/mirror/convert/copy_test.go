package convert

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/datapath/md"
	"lunar/internal/seeds"
)

func TestMain(m *testing.M) { os.Exit(etcdtest.Run(m)) }

func TestEveryInterruptionCanBeResumed(t *testing.T) {
	random := rand.New(rand.NewPCG(seeds.One(t), 0))
	for name, current := range map[string]string{
		"clean": "ab", "enlarged": "ab", "half-grown": "a", "degraded": "a", "crashed": "ab", "degraded-crashed": "a",
	} {
		for f := range faults {
			t.Run(fmt.Sprint(name, "/fault=", f), func(t *testing.T) {
				for _, node := range nodes {
					for step, interrupted := 1, true; interrupted; step++ {
						w := newWorld(t, name, current)
						must(t, w.decide(nodes...))
						sources := w.db.get().Current
						if !slices.Contains(sources, node) {
							w.finish(sources...)
						}
						interrupted = w.interrupt(node, step)
						if f != killed && len(w.disks[node].before) == 0 {
							continue // all faults are alike
						}
						w.disks[node].suffer(f, random)
						w.checkSafe(sources...)
						w.finish(nodes...)
						w.checkDone(sources...)
					}
				}
			})
		}
	}
}

// TestRepeatedFaults interrupts both nodes again and again, while disks grow or older records are restored.
func TestRepeatedFaults(t *testing.T) {
	for _, seed := range seeds.List(t, 150) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			d := decisions[random.IntN(len(decisions))]
			w := newWorld(t, d.recording, d.current)
			if w.decide(nodes...) != nil {
				return
			}
			if random.IntN(2) == 0 {
				w.sufferWithGrowth(random)
			} else {
				w.sufferWithRestores(random)
			}
		})
	}
}

func (w *world) suffer(random *rand.Rand, worst fault) (node string) {
	node = nodes[random.IntN(2)]
	if m := w.db.get(); Due(&m, node, nodes) && !w.awaitsChoice(node) {
		w.interrupt(node, 1+random.IntN(1+random.IntN(24)))
	}
	w.disks[node].suffer(fault(random.IntN(int(worst)+1)), random)
	return node
}

// awaitsChoice reports whether a restore has left a copy that would become a spare, and no current one.
func (w *world) awaitsChoice(node string) bool {
	m := w.db.get()
	p := m.PendingCopy(node)
	return p != nil && p.Slot == md.Spare && len(m.Current) == 0 && !w.inspect(node).Converted
}

func (w *world) sufferWithGrowth(random *rand.Rand) {
	sources := w.db.get().Current
	for range 12 {
		node := w.suffer(random, unreadSect)
		// As with DRBD, metadata is not found after a second growth that the record has missed.
		if m := w.db.get(); m.Copy(node).DiskSize == w.disks[node].image.Size && random.IntN(4) == 0 {
			w.disks[node].image.Size += 512 << random.IntN(14)
		}
		w.checkSafe(sources...)
	}
	w.finish(nodes...)
	w.checkDone(sources...)
}

// A restored record may lack the fingerprint, so no sector is destroyed here.
func (w *world) sufferWithRestores(random *rand.Rand) {
	complete := slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return !w.hasAllWrites(node) })
	saved := []records.Mirror{w.old}
	for range 12 {
		saved = append(saved, w.db.get())
		w.suffer(random, torn)
		if random.IntN(3) == 0 {
			w.restore(saved[random.IntN(len(saved))])
		}
		if w.db.get().Format == "" {
			if err := w.decide(nodes...); errors.Is(err, ErrUndecided) {
				must(w.t, w.choose(complete[0]))
			} else {
				must(w.t, err)
			}
		}
		w.checkSafe(complete...)
	}
	if i := slices.IndexFunc(nodes, w.awaitsChoice); i >= 0 {
		w.db.put(w.db.get().WithCurrent(time.Now(), nodes[1-i]))
	}
	w.finish(nodes...)
	w.checkSafe(complete...)
	a, errA := w.superblock("a")
	b, errB := w.superblock("b")
	must(w.t, errors.Join(errA, errB))
	if w.db.get().Conversion != nil || !a.InSync && !b.InSync {
		w.t.Fatalf("the record is %s, and the superblocks %+v and %+v", w.db.stored, a, b)
	}
}

func TestStaleCopyCanBeChosenAfterARestore(t *testing.T) {
	w := newWorld(t, "degraded", "a")
	must(t, w.decide("a"))
	w.finish("a")
	w.restore(w.db.get())
	err := w.copy("b")
	if !errors.Is(err, ErrUndecided) || w.disks["b"].differs(w.origin.Disks[1], 0, firstDiskSize) >= 0 {
		t.Fatalf("the stale copy was converted without a current one: %v", err)
	}
	must(t, w.choose("b"))
	w.finish(nodes...)
	if b, err := w.superblock("b"); err != nil || !b.InSync {
		t.Errorf("the chosen copy says %+v: %v", b, err)
	}
}

func TestRemovedCopyDoesNotHoldTheConversion(t *testing.T) {
	w := newWorld(t, "degraded", "a")
	must(t, w.decide("a"))
	m := w.db.get()
	m.Copies[1].DiskID++ // replaced by a new disk
	w.db.put(m)
	w.finish(nodes...)
	if w.db.get().Conversion != nil || w.disks["b"].differs(w.origin.Disks[1], 0, firstDiskSize) >= 0 {
		t.Errorf("the record is %s", w.db.stored)
	}
}

func TestWithTheDatabase(t *testing.T) {
	ctx, db := t.Context(), records.NewCatalog(etcdtest.Start(t))
	w := newWorld(t, "enlarged", "ab")
	v, err := db.AddMirroredVolume(ctx, records.Volume{ID: store.NewID(), Name: "V", WWID: "w"}, w.old)
	must(t, err)
	m, err := db.Mirror(ctx, v.ID)
	must(t, err)
	found := map[string]Evidence{"a": w.inspect("a"), "b": w.inspect("b")}
	next, err := Decide(m, found, v.Created)
	must(t, err)
	must(t, db.ReplaceMirror(ctx, v.ID, next, 0))
	if err := db.ReplaceMirror(ctx, v.ID, next, 0); !errors.Is(err, store.ErrConflict) {
		t.Errorf("a second node has stored its decision: %v", err)
	}
	results := make(chan error)
	for _, node := range nodes {
		d := newDisk(w.disks[node].image, &fuse{})
		w.disks[node] = d
		go func() { results <- Copy(ctx, db, v.ID, node, d) }()
	}
	must(t, errors.Join(<-results, <-results))
	m, err = db.Mirror(ctx, v.ID)
	must(t, err)
	w.db.put(m)
	a, errA := w.superblock("a")
	b, errB := w.superblock("b")
	must(t, errors.Join(errA, errB))
	if m.Conversion != nil || len(m.Current) != 2 || !a.SameStop(b) {
		t.Errorf("the record is %s, and the superblocks %+v and %+v", w.db.stored, a, b)
	}
}
