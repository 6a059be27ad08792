package archive

import (
	"context"
	"errors"
	"io"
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
	w := &Writer{Catalog: &Catalog{Files: map[string]*storedFile{}, pins: map[string][]Pin{"pinned": {{}}}}}
	for i, im := range []Image{
		{File: "first", Path: "a", LiveID: 1}, {File: "second", Path: "a", LiveID: 1},
		{File: "pinned", Path: "a", LiveID: 2}, {File: "last", Path: "renamed", LiveID: 1},
	} {
		w.Files[im.File] = &storedFile{}
		taken := time.Unix(int64(i)*secondsPerPoint, 0)
		w.Points = append(w.Points, &Point{Name: im.File, Taken: taken, Images: []Image{im}})
	}
	for point, refused := range map[string]bool{"first": false, "second": true, "last": false} {
		if err := w.CheckNoStandIns(w.Plan(Cleanup{Points: []string{point}}).Copies); (err != nil) != refused {
			t.Errorf("deleting point %s: %v", point, err)
		}
	}
	w.Points = w.Points[:3]
	if w.CheckNoStandIns(w.Points[1].Images) == nil {
		t.Error("the copy is unprotected if no later point shows the rename")
	}
}
