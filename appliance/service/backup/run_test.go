package backup

import (
	"context"
	"errors"
	"io"
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/memory"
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

func TestErrorsOfAnOldCoordinatorThatConcernTheBase(t *testing.T) {
	for code, want := range map[api.Code]bool{
		api.Refused: true, api.NotFound: true, api.Failed: true, api.Busy: false, api.Unavailable: false,
	} {
		if got := mayConcernBase(t.Context(), api.Errorf(code, "no")); got != want {
			t.Errorf("%v: %t", code, got)
		}
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if mayConcernBase(ended, ended.Err()) || mayConcernBase(t.Context(), &peers.NoAnswerError{}) {
		t.Error("a call without an answer causes a full copy")
	}
}

// scriptedSource fails the first maps of an image, and notes whether each had a base.
type scriptedSource struct {
	runSource
	snapshotReader
	failures []error
	result   coordinator.SnapshotMap
	withBase []bool
}

func (f *scriptedSource) newReader(string, int64) snapshotReader { return f }

func (f *scriptedSource) open(_ context.Context, _, base protocol.Snapshot) (coordinator.SnapshotMap, error) {
	f.withBase = append(f.withBase, base.Name != "")
	if n := len(f.withBase); n <= len(f.failures) {
		return coordinator.SnapshotMap{}, f.failures[n-1]
	}
	return f.result, nil
}

func (*scriptedSource) close(context.Context) error { return nil }

func TestRunWaitsForMemoryAndDropsOnlyAnUnusableBase(t *testing.T) {
	noMemory := operation.APIError(memory.ErrBusy)
	var c plannedCopy
	c.Image = protocol.Snapshot{Path: "a", Size: 4096, ID: 2}
	c.base = &archive.Image{SnapshotID: 1}
	l := volumeListing{byID: map[uint64]protocol.Snapshot{1: {Name: "old"}}}
	for name, x := range map[string]struct {
		failures []error
		withBase []bool
	}{
		"an unknown error": {[]error{io.EOF}, []bool{true}},
		"a stalled image":  {[]error{api.Errorf(api.Busy, "not now")}, []bool{true}},
		"an unusable base": {[]error{unusableBaseError(io.EOF), io.EOF}, []bool{true, false}},
		"no memory":        {[]error{noMemory, memory.ErrBusy, noMemory, io.EOF}, []bool{true, true, true, true}},
	} {
		source := &scriptedSource{failures: x.failures}
		err := (&backupRun{source: source}).writeImage(t.Context(), nil, c, l)
		if !errors.Is(err, x.failures[len(x.failures)-1]) || !slices.Equal(source.withBase, x.withBase) {
			t.Errorf("%s: maps with a base %v: %v", name, source.withBase, err)
		}
	}
}

func TestRunReportsAndEndsItsWaitForMemory(t *testing.T) {
	memory.Jobs() // it must belong to no bubble
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*memoryWaitLimit)
		defer cancel()
		var jobs operation.JobList
		ctx, job := jobs.Start(ctx, "backup.run", "V", 0)
		began, during := time.Now(), ""
		_, err := keepMemory(ctx, func(*memory.Reservation) error {
			during = jobs.Describe(job).WaitsFor
			time.Sleep(time.Minute)
			return operation.APIError(memory.ErrBusy)
		})
		if api.ReasonOf(err) != api.MemoryBusy || time.Since(began) != memoryWaitLimit {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		if after := jobs.Describe(job).WaitsFor; during != "memory" || after != "" {
			t.Errorf("the job waits for %q, and then for %q", during, after)
		}
	})
}

func TestRunReservesItsListsAndTables(t *testing.T) {
	var scattered coordinator.SnapshotMap
	for off := int64(0); scattered.Memory() <= memory.Unreserved; off += 8192 {
		scattered.Data = append(scattered.Data, coordinator.Change{Range: layout.Range{Off: off, Len: 4096}})
	}
	solid := func(n int64) coordinator.SnapshotMap {
		return coordinator.SnapshotMap{Data: []coordinator.Change{{Range: layout.Range{Len: n}}}}
	}
	b := memory.NewBudget(memory.Unreserved)
	release, err := b.Keep(t.Context(), func(other *memory.Reservation) error { return other.Grow(2 * b.Size()) })
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	noWait, cancel := context.WithCancel(t.Context())
	cancel()
	for name, x := range map[string]struct {
		m               coordinator.SnapshotMap
		compress, waits bool
	}{
		"many ranges":         {scattered, false, true},
		"100 GiB":             {solid(100 << 30), false, false},
		"100 GiB, compressed": {solid(100 << 30), true, true},
		"1 TiB":               {solid(1 << 40), false, true},
	} {
		source := archive.Source{Image: archive.Image{Size: 1 << 40}, Compress: x.compress}
		_, err := b.Keep(noWait, func(kept *memory.Reservation) error {
			im := &scriptedSource{result: x.m}
			return new(backupRun).mapSource(t.Context(), im, plannedCopy{}, volumeListing{}, &source, kept)
		})
		if (err != nil) != x.waits || (source.Data == nil) != x.waits {
			t.Errorf("%s: %d ranges are kept: %v", name, len(source.Data), err)
		}
	}
}
