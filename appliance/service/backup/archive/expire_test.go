package archive

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
)

// addPoint writes a point of empty images, each a path with a digit for its ID, and prunes.
func (m *modelImage) addPoint(keep retention.Policy, gone func(*Image) bool, images ...string) {
	m.t.Helper()
	must(m.t, m.tryPoint(keep, noCrash, gone, images...))
}

func (m *modelImage) tryPoint(keep retention.Policy, steps int, gone func(*Image) bool, images ...string) error {
	ctx, s := m.t.Context(), &crashingStore{m.open(), steps}
	defer s.Close()
	w, err := OpenWriter(ctx, s, volumeID, "V", false)
	if err != nil {
		return err
	}
	w.Abandon(func(*Point) bool { return true })
	m.clock, w.Gone = m.clock.Add(time.Hour), gone
	p := &Point{Taken: m.clock}
	if err := w.Begin(ctx, p); err != nil {
		return err
	}
	for i, text := range images {
		last := len(text) - 1
		source := Source{Image: Image{Path: text[:last], Size: block, LiveID: uint64(text[last] - '0')}}
		source.SnapshotID = uint64(i)
		base := w.Bases().Find(source.Image, func(*Image) bool { return true })
		if base != nil && w.CheckBase(base, block) == nil {
			source.Base = base
		}
		if err := w.Add(ctx, p, source); err != nil {
			return err
		}
	}
	if err := w.Commit(ctx, p, p.Taken); err != nil {
		return err
	}
	_, err = w.Prune(ctx, "", keep, time.UTC)
	return err
}

// listCopies restores all copies, and returns them as HOUR:PATH,PATH for each point.
func (m *modelImage) listCopies() string {
	m.t.Helper()
	ctx, s := m.t.Context(), m.open()
	defer s.Close()
	all, err := Points(ctx, s, "")
	must(m.t, err)
	var out []string
	for _, p := range all {
		var paths []string
		for _, f := range p.Images {
			if paths = append(paths, strings.TrimPrefix(f.Image, "V/")); f.Damaged {
				m.t.Errorf("%s is damaged", f.File)
			}
			must(m.t, WithCopy(ctx, s, "V", ByName(paths[len(paths)-1], p.Name), func(c *Copy) error {
				return c.Restore(ctx, func([]byte, int64) error { return nil })
			}))
		}
		out = append(out, fmt.Sprintf("%.0f:%s", p.Taken.Sub(time.Unix(1e9, 0)).Hours(), strings.Join(paths, ",")))
	}
	return strings.Join(out, " ")
}

func TestRetentionCountsEachImage(t *testing.T) {
	for name, c := range map[string]struct{ points, gone, want string }{
		"deleted":           {"a1,b2 a1,b2 b2 b2 b2", "a", "2:a 4:b 5:b"},
		"left out":          {"a1,b2 a1,b2 a1,b2 b2 b2", "", "2:a 3:a 4:b 5:b"},
		"left out once":     {"a1,b2 a1,b2 b2 a1,b2", "", "2:a 3:b 4:a,b"},
		"back for good":     {"a1,b2 b2 b2 a1,b2 a1,b2", "", "4:a,b 5:a,b"},
		"renamed":           {"a1 a1 b1 b1", "a", "3:b 4:b"},
		"reverted":          {"a1 a2 a3 a3", "", "3:a 4:a"},
		"without IDs":       {"a0,b0 b0 b0", "a", "1:a 2:b 3:b"},
		"renamed over it":   {"a1,b2 a2 a2 a2", "a", "1:a 3:a 4:a"},
		"its name is taken": {"a1 a1 a2,b1 a2,b1", "", "3:a,b 4:a,b"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newModel(t, 1, 0)
			gone := func(im *Image) bool { return im.Path == c.gone }
			for point := range strings.FieldsSeq(c.points) {
				m.addPoint(retention.Policy{Last: 2}, gone, strings.Split(point, ",")...)
			}
			if got := m.listCopies(); got != c.want {
				t.Errorf("%s, want %s", got, c.want)
			}
		})
	}
}

func TestDeadPointsDoNotCount(t *testing.T) {
	m, keep := newModel(t, 1, 64*block), retention.Policy{Last: 3}
	must(t, os.Remove(m.addPoints(3)[1]))
	for _, want := range []string{"FxxF", "FxFi", "Fii"} {
		must(t, m.run(keep, noCrash))
		m.wantPoints(want)
	}
}

// The merge that follows the expiry of the only good point is what finds the others dead.
func TestExpiryIsUndoneByDamage(t *testing.T) {
	m := newModel(t, 1, 64*block)
	m.damage(m.addPoints(2)[1])
	first := m.pointNames()[0]
	if err := m.run(retention.Policy{Last: 2}, noCrash); !errors.Is(err, qcow2.ErrDamaged) {
		t.Fatal("the merge:", err)
	}
	if m.wantPoints("Fxx"); !slices.Contains(m.pointNames(), first) {
		t.Errorf("%s is gone", first)
	}
}

func (m *modelImage) pointNames() (names []string) {
	s := m.open()
	defer s.Close()
	all, err := Points(m.t.Context(), s, "")
	must(m.t, err)
	for _, p := range all {
		names = append(names, p.Name)
	}
	return names
}

// addTwoChains writes two points of one chain and one of another, and returns the file of the last.
func (m *modelImage) addTwoChains() string {
	m.t.Helper()
	first := m.addPoints(2)[0]
	must(m.t, os.Rename(first, first+".away"))
	files := m.addPoints(1)
	must(m.t, os.Rename(first+".away", first))
	m.wantPoints("FiF")
	return files[len(files)-1]
}

func TestOlderChainOutlastsMerges(t *testing.T) {
	for steps, err := 0, errCrash; errors.Is(err, errCrash); steps++ {
		m := newModel(t, 1, 64*block)
		m.damage(m.addTwoChains())
		good := m.pointNames()[1]
		if err = m.run(keepOne, steps); errors.Is(err, errCrash) {
			_ = m.run(keepOne, noCrash)
		}
		s := m.open()
		_, lost := m.restore(s, good)
		_, newest := m.restore(s, "")
		if s.Close(); lost != nil && newest != nil {
			t.Fatalf("after a crash at step %d no good copy is left: %v", steps, lost)
		}
	}
}

func TestOlderChainGoesAfterMerges(t *testing.T) {
	m := newModel(t, 1, 64*block)
	m.addTwoChains()
	must(t, m.run(keepOne, noCrash))
	if m.wantPoints("F"); len(m.files("*.qcow2")) != 1 {
		t.Errorf("files: %q", m.files("*"))
	}
}

// A retry's point, which lacks b, is the one that each day keeps.
func TestCopiesOfAGoneImageAgeOut(t *testing.T) {
	m := newModel(t, 1, 0)
	keep, err := retention.Parse("3 daily")
	must(t, err)
	day := func(gone func(*Image) bool, points ...string) int {
		for _, image := range points {
			m.addPoint(keep, gone, image)
		}
		m.clock = m.clock.Add(time.Duration(24-len(points)) * time.Hour)
		return strings.Count(m.listCopies(), "b")
	}
	for range 3 {
		day(nil, "b2", "a1")
	}
	for _, want := range []int{2, 1, 1, 1} {
		if got := day(func(im *Image) bool { return im.Path == "b" }, "a1"); got != want {
			t.Fatalf("%d copies of b, want %d: %s", got, want, m.listCopies())
		}
	}
}

// The newest copy counts for nothing while its file is missing, but the file may come back.
func TestNewestCopyOutlastsItsFilesAbsence(t *testing.T) {
	m := newModel(t, 1, 0)
	m.addPoint(keepAll, nil, "a1")
	m.addPoint(keepAll, nil, "a1")
	newest := m.files("a@*.qcow2")[1]
	must(t, os.Rename(newest, newest+".away"))
	m.addPoint(keepOne, nil, "b2")
	must(t, os.Rename(newest+".away", newest))
	if got := m.listCopies(); got != "1:a 2:a 3:b" {
		t.Error(got)
	}
}
