package archive

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

func TestPinOfADeadMappingExpires(t *testing.T) {
	m, keep := newModel(t, 1, 4*block), retention.Policy{Last: 1}
	must(t, m.run(keep, noCrash))
	s := m.open()
	defer s.Close()
	pin := Pin{Point: m.verify()[0].Name, Mapping: volumeID, Until: time.Now().Add(-time.Minute)}
	must(t, AddPin(t.Context(), s, "V-"+volumeID, pin))
	must(t, m.run(keep, noCrash))
	if all := m.verify(); len(all) != 1 || len(m.files("pin-*")) > 0 {
		t.Errorf("left: %v, %v", all, m.files("pin-*"))
	}
}

func TestPinArrivesDuringAPrune(t *testing.T) {
	m, ctx := newModel(t, 1, 4*block), t.Context()
	must(t, errors.Join(m.run(retention.Policy{}, noCrash), m.run(retention.Policy{}, noCrash)))
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(ctx, s, volumeID, "V", false)
	must(t, err)
	must(t, AddPin(ctx, s, w.folder, Pin{Point: w.Points[0].Name}))
	_, err = w.Prune(ctx, "", retention.Policy{Last: 1}, time.UTC)
	if all := m.verify(); len(all) != 2 || api.CodeOf(err) != api.Busy {
		t.Errorf("%v: %v", all, err)
	}
}

// fullPinningStore is full, and gets a pin while a writer tries to store a file.
type fullPinningStore struct {
	destination.Store
	pin Pin
}

func (s fullPinningStore) Put(ctx context.Context, _ string, _ destination.Content, _ func(io.Reader) error) (string, error) {
	if err := AddPin(ctx, s.Store, "V-"+volumeID, s.pin); err != nil {
		return "", err
	}
	return "", api.Errorf(api.Full, "no space")
}

func TestPinArrivesAtAFullDestination(t *testing.T) {
	m := newModel(t, 1, 4*block)
	must(t, m.run(retention.Policy{}, noCrash))
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	w.store = fullPinningStore{s, Pin{Point: w.Points[0].Name}}
	err = w.cleanOnce(t.Context(), Cleanup{})
	if err == nil || len(m.files("pin-*")) != 1 || len(m.files("*.qcow2")) != 1 {
		t.Errorf("%v; left: %v", err, m.files("*"))
	}
}

// The pinned point lacks a renamed image, and has a new image under the former path.
func TestPinKeepsTheEarlierCopyOfAnOmittedImage(t *testing.T) {
	t.Run("steady clock", func(t *testing.T) { testPinKeepsEarlierCopy(t, 1) })
	t.Run("clock set back", func(t *testing.T) { testPinKeepsEarlierCopy(t, -1) })
}

func testPinKeepsEarlierCopy(t *testing.T, secondsPerPoint int64) {
	w := pinnedWriter([]Image{
		{File: "first", Path: "a", LiveID: 1}, {File: "second", Path: "a", LiveID: 1},
		{File: "pinned", Path: "a", LiveID: 2}, {File: "last", Path: "renamed", LiveID: 1},
	}, secondsPerPoint)
	for point, refused := range map[string]bool{"first": false, "second": true, "last": false} {
		if err := w.CheckNoStandIns(w.Plan(Cleanup{Points: []string{point}})); (err != nil) != refused {
			t.Errorf("deleting point %s: %v", point, err)
		}
	}
	w.Points = w.Points[:3]
	if w.CheckNoStandIns(CopyRemoval{Copies: w.Points[1].Images}) == nil {
		t.Error("the copy is unprotected if no later point shows the rename")
	}
}

// pinnedWriter returns a writer with a point per image, named after the image's file. The point "pinned" has a pin.
func pinnedWriter(images []Image, secondsPerPoint int64) *Writer {
	w := &Writer{Catalog: &Catalog{Files: map[string]*storedFile{}, byName: map[string][]destination.Entry{},
		pins: map[string][]Pin{"pinned": {{}}}}}
	for i, im := range images {
		w.Files[im.File], w.byName[im.File] = &storedFile{}, []destination.Entry{{}}
		taken := time.Unix(int64(i)*secondsPerPoint, 0)
		w.Points = append(w.Points, &Point{Name: im.File, Taken: taken, Images: []Image{im}})
	}
	return w
}

func TestPinKeepsAGoodCopyBehindADamagedCopy(t *testing.T) {
	a := func(file string) Image { return Image{File: file, Path: "a", LiveID: 1} }
	for damaged, images := range map[string][]Image{
		"earlier": {a("first"), a("good"), a("earlier"), {File: "pinned", Path: "b", LiveID: 2}, a("last")},
		"pinned":  {a("first"), a("good"), a("pinned"), a("last")},
	} {
		w := pinnedWriter(images, 1)
		w.Files[damaged].Damaged = true
		if w.CheckNoStandIns(CopyRemoval{Copies: []Image{a("good")}}) == nil {
			t.Errorf("%s is damaged, and the good copy can be deleted", damaged)
		}
		expired, _ := w.expire(seriesExpiry{series: []string{""}, policy: retention.Policy{Last: 1}, zone: time.UTC})
		if !slices.Equal(expired, []string{"first"}) {
			t.Errorf("%s is damaged, and these points expire: %v", damaged, expired)
		}
	}
}

// The pinned point has no image, so its restore reads the first point.
func TestNewPinKeepsEarlierCopies(t *testing.T) {
	m, ctx := newModel(t, 1, 4*block), t.Context()
	must(t, m.run(retention.Policy{}, noCrash))
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(ctx, s, volumeID, "V", false)
	must(t, err)
	pinned, first := &Point{Taken: m.clock.Add(time.Minute)}, Cleanup{Points: []string{w.Points[0].Name}}
	must(t, errors.Join(w.Begin(ctx, pinned), w.Commit(ctx, pinned, pinned.Taken)))
	must(t, AddPin(ctx, s, w.folder, Pin{Point: pinned.Name}))
	if _, err = w.Clean(ctx, first); api.CodeOf(err) != api.Busy || len(m.files("*.qcow2")) != 1 {
		t.Fatalf("%v; left: %v", err, m.files("*"))
	}
	w, err = OpenWriter(ctx, s, volumeID, "V", false)
	must(t, err)
	if _, err = w.Clean(ctx, first); err != nil || len(m.files("*.qcow2")) != 0 {
		t.Errorf("a forced deletion: %v; left: %v", err, m.files("*"))
	}
}

func TestPinKeepsTheEarlierSetup(t *testing.T) {
	for _, c := range []struct {
		setups  string // of the points first, second, pinned and last: good, damaged, missing, or none
		expired []string
	}{
		{"ggng", []string{"first"}},
		{"ggdg", []string{"first"}},
		{"gmng", nil},
		{"gnng", []string{"second"}},
		{"gggg", []string{"first", "second"}},
	} {
		a := func(file string) Image { return Image{File: file, Path: "a", LiveID: 1} }
		w := pinnedWriter([]Image{a("first"), a("second"), a("pinned"), a("last")}, 1)
		for i, p := range w.Points {
			p.HasSetup = c.setups[i] != 'n'
			if c.setups[i] == 'g' || c.setups[i] == 'd' {
				w.byName[setupFileOf(p.Name)] = []destination.Entry{{}}
			}
			if c.setups[i] == 'd' {
				w.byName[setupFileOf(p.Name)+markSuffix] = []destination.Entry{{}}
			}
		}
		w.storedPoints = w.Points
		for i, p := range w.storedPoints[:2] {
			needed := !slices.Contains(c.expired, p.Name)
			if err := w.CheckNoStandIns(w.Plan(Cleanup{Points: []string{p.Name}})); (err != nil) != needed {
				t.Errorf("%s: deleting point %s: %v", c.setups, p.Name, err)
			}
			w.Points = slices.Delete(slices.Clone(w.Points), i, i+1)
			if err := w.checkPinsKept(); (err != nil) != needed {
				t.Errorf("%s: a pin during the deletion of point %s: %v", c.setups, p.Name, err)
			}
			w.Points = w.storedPoints
		}
		expired, _ := w.expire(seriesExpiry{series: []string{""}, policy: retention.Policy{Last: 1}, zone: time.UTC})
		if !slices.Equal(expired, c.expired) {
			t.Errorf("%s: these points expire: %v, want %v", c.setups, expired, c.expired)
		}
	}
}

// The full copy is too large to be merged with the increment, so its file outlives its place in the point.
func TestPinComesAfterThePointWasTrimmed(t *testing.T) {
	m, ctx := newModel(t, 1, 4*mergeSlack), t.Context()
	must(t, errors.Join(m.run(retention.Policy{}, noCrash), m.run(retention.Policy{}, noCrash)))
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(ctx, s, volumeID, "V", false)
	must(t, err)
	pin := Pin{Point: w.Points[0].Name}
	var selected *Copy
	must(t, WithCopy(ctx, s, "V", ByName(imagePath, pin.Point), func(c *Copy) error { selected = c; return nil }))
	w.Points[0].Images = nil
	must(t, errors.Join(w.save(ctx), AddPin(ctx, s, w.folder, pin)))
	if left, err := CheckPin(ctx, s, w.folder, pin); err != nil || len(left) > 0 {
		t.Errorf("the pin keeps %v, %v", left, err)
	}
	if _, err := selected.OpenRandom(ctx, s, nil); api.CodeOf(err) != api.NotFound {
		t.Errorf("mapping the expired copy: %v", err)
	}
}

// The writer learns of the mapping only when it saves the catalog that names the merge.
func TestMappingArrivesBeforeAMerge(t *testing.T) {
	m, ctx := newModel(t, 1, 4*block), t.Context()
	must(t, errors.Join(m.run(retention.Policy{}, noCrash), m.run(retention.Policy{}, noCrash)))
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(ctx, s, volumeID, "V", false)
	must(t, err)
	must(t, AddPin(ctx, s, w.folder, Pin{Point: w.Points[1].Name, Mapping: volumeID, Until: time.Now().Add(time.Hour)}))
	_, err = w.Prune(ctx, "", retention.Policy{Last: 1}, time.UTC)
	must(t, err)
	if all := m.verify(); len(all) != 1 || all[0].Images[0].Full || len(m.files("*.qcow2")) != 2 {
		t.Errorf("the mapped files were merged: %+v, %v", all, m.files("*"))
	}
}
