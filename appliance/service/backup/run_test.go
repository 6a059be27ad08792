package backup

import (
	"context"
	"errors"
	"io"
	"path"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// stallingStore opens no image.
type stallingStore struct{ destination.Store }

func (s stallingStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	if path.Ext(name) == ".qcow2" {
		s.Close() // as a folder does, it answers no later call
		return nil, api.Errorf(api.Unavailable, "no progress")
	}
	return s.Store.Open(ctx, name, version)
}

func TestUnreadFileFailsRun(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	s, err := destination.Open(ctx, destination.Options{Location: t.TempDir(), Timeout: time.Hour})
	must(err)
	w, err := archive.OpenWriter(ctx, stallingStore{s}, "0123456789abcdef", "V", false)
	must(err)
	for hour := range 2 {
		p, im := &archive.Point{Taken: time.Unix(int64(hour)*3600, 0)}, archive.Image{Path: "a", Size: 4096}
		must(w.Begin(ctx, p))
		base := w.Bases().Find(im, func(*archive.Image) bool { return true })
		must(w.Add(ctx, p, archive.Source{Image: im, Base: base}))
		must(w.Commit(ctx, p, p.Taken))
	}
	_, err = w.Prune(ctx, "", retention.Policy{Last: 1}, time.UTC)
	r := &backupRun{}
	if r.judgePrune(err) == nil || len(w.Unprotected()) > 0 {
		t.Errorf("after %v: warnings %q, damaged %v", err, r.result.Warnings, w.Unprotected())
	}
	must(r.judgePrune(errors.New("the destination forbids deletion")))
}

func TestUnreadableImageMayBeAnyRenamedOne(t *testing.T) {
	copied := &archive.Image{Path: "a", LiveID: 1}
	for id, want := range map[uint64]bool{0: false, 1: false, 2: true} {
		if gone := (volumeListing{liveIDs: map[string]uint64{"b": id}}).goneFunc()(copied); gone != want {
			t.Errorf("beside an image with ID %d: gone is %v", id, gone)
		}
	}
}

// recordingSource notes the snapshots that are deleted.
type recordingSource struct {
	runSource
	deleted []string
}

func (r *recordingSource) deleteListed(_ context.Context, s protocol.Snapshot, _ bool) error {
	r.deleted = append(r.deleted, s.Name)
	return nil
}

func TestUnreadableSnapshotWithoutACopyIsKept(t *testing.T) {
	s, err := destination.Open(t.Context(), destination.Options{Location: t.TempDir(), Timeout: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	w, err := archive.OpenWriter(t.Context(), s, "0123456789abcdef", "V", false)
	if err != nil {
		t.Fatal(err)
	}
	source := &recordingSource{}
	r := &backupRun{activeBackup: &activeBackup{}, source: source, writer: w}
	err = r.deleteOldSnapshots(t.Context(), volumeListing{snapshots: []protocol.Snapshot{
		{Name: "unreadable", ID: 1, Unexamined: true}, {Name: "no inode", Unexamined: true}, {Name: "old", ID: 2},
	}})
	if err != nil || !slices.Equal(source.deleted, []string{"old"}) {
		t.Errorf("it deletes %q: %v", source.deleted, err)
	}
}

func TestBusyCoordinatorCausesNoFullCopy(t *testing.T) {
	busy := api.Errorf(api.Busy, "not now")
	if err := (coordinatorBusyError{busy}); mayConcernBase(t.Context(), err) || api.CodeOf(err) != api.Busy {
		t.Error("a busy coordinator causes a full copy, or its error has lost the code")
	}
	if !mayConcernBase(t.Context(), busy) {
		t.Error("a base that cannot be finished is not given up")
	}
}

// failingSource fails every map of an image, and counts them.
type failingSource struct {
	runSource
	snapshotReader
	err  error
	maps int
}

func (f *failingSource) newReader(string, int64) snapshotReader { return f }

func (f *failingSource) open(_ context.Context, _, _ protocol.Snapshot) (coordinator.SnapshotMap, error) {
	f.maps++
	return coordinator.SnapshotMap{}, f.err
}

func (*failingSource) close(context.Context) error { return nil }

func TestOriginIsKeptWhileTheCoordinatorIsBusy(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, p := t.Context(), &archive.Point{Taken: time.Unix(0, 0)}
	s, err := destination.Open(ctx, destination.Options{Location: t.TempDir(), Timeout: time.Hour})
	must(err)
	w, err := archive.OpenWriter(ctx, s, "0123456789abcdef", "V", false)
	must(err)
	must(w.Begin(ctx, p))
	must(w.Add(ctx, p, archive.Source{Image: archive.Image{Path: "origin", Size: 4096, SnapshotID: 1}}))
	var clone plannedCopy
	clone.Image = protocol.Snapshot{Path: "clone", Size: 4096, ID: 2}
	clone.Origin.ID = 1
	for failure, maps := range map[error]int{coordinatorBusyError{api.Errorf(api.Busy, "not now")}: 1, io.EOF: 2} {
		source := &failingSource{err: failure}
		r := &backupRun{source: source, writer: w}
		if err := r.writeImage(ctx, p, clone, volumeListing{}); !errors.Is(err, failure) || source.maps != maps {
			t.Errorf("%v: %d maps, want %d: %v", failure, source.maps, maps, err)
		}
	}
}
