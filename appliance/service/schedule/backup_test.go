package schedule

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// lackingPoints is a destination whose points lack an image.
type lackingPoints struct{ Backups }

func (lackingPoints) RunBackup(context.Context, api.RunBackup) (api.BackupRun, error) {
	return api.BackupRun{LeftOut: []string{"V/db"}}, nil
}

func TestPointThatLacksAnImageIsAFailure(t *testing.T) {
	a := attemptAt(lackingPoints{}, &runPoints{})
	must(0, a.backup(t.Context(), []string{"db", "web"}))
	if err := a.leftOutError(); err == nil || !strings.Contains(err.Error(), "left out db,") {
		t.Fatal(err)
	}
}

func attemptAt(d Backups, written *runPoints) *taskAttempt {
	s := &records.Schedule{ID: "12345678", Name: "n", Keep: "3"}
	return &taskAttempt{deps: &Deps{Backups: d}, s: s, volume: "V", written: written}
}

// hookedPoints is a destination for the images db and web that keeps all points.
type hookedPoints struct {
	Backups
	points  []api.BackupPoint
	failing string
	log     []string
}

func (d *hookedPoints) VolumePoints(context.Context, string, string, string) ([]api.BackupPoint, error) {
	return slices.Clone(d.points), nil
}

func (d *hookedPoints) RunBackup(_ context.Context, r api.RunBackup) (api.BackupRun, error) {
	if len(r.Images) == 0 {
		r.Images = []string{"V/db", "V/web"}
	}
	var run api.BackupRun
	if slices.Contains(r.Images, "V/"+d.failing) {
		run.LeftOut, run.FailedHooks = []string{"V/" + d.failing}, map[string]string{d.failing: "its hook failed"}
	}
	if r.Images = without(r.Images, run.LeftOut); len(r.Images) == 0 {
		return run, api.Errorf(api.Failed, "its hook failed")
	}
	p := api.BackupPoint{Name: fmt.Sprint(len(d.points)), Series: r.Series}
	for _, image := range r.Images {
		p.Images = append(p.Images, api.BackupFile{Image: image})
	}
	d.points, d.log = append(d.points, p), append(d.log, r.Images...)
	run.Point = p
	return run, nil
}

func TestRetryWritesOnlyWhatIsMissing(t *testing.T) {
	d, written := &hookedPoints{failing: "db"}, &runPoints{}
	attempt := func(run int64, want string) {
		t.Helper()
		a := attemptAt(d, written.begin(&records.ScheduleRun{Number: run}))
		d.log = nil
		must(0, a.backup(t.Context(), []string{"db", "web"}))
		if got := strings.Join(d.log, " "); got != want || (a.leftOutError() != nil) != (d.failing != "") {
			t.Fatalf("wrote %q, want %q; %v", got, want, a.leftOutError())
		}
	}
	attempt(1, "V/web")
	attempt(1, "")
	d.points[0].Images[0].Damaged = true
	attempt(1, "V/web")
	d.failing = ""
	attempt(1, "V/db")
	d.points = nil // another disk is mounted
	attempt(1, "V/db V/web")
	attempt(2, "V/db V/web")
}

// unreadChain is a destination that takes each point, and then cannot read a file that it needs.
type unreadChain struct{ hookedPoints }

func (d *unreadChain) RunBackup(ctx context.Context, r api.RunBackup) (api.BackupRun, error) {
	run, _ := d.hookedPoints.RunBackup(ctx, r)
	return run, api.Errorf(api.Failed, "a file cannot be read")
}

func TestRetryDoesNotVouchForAnUnreadChain(t *testing.T) {
	d, written := &unreadChain{}, &runPoints{}
	for range 2 {
		if err := attemptAt(d, written).backup(t.Context(), []string{"db", "web"}); err == nil || len(d.points) != 1 {
			t.Fatalf("%v, with %d points", err, len(d.points))
		}
	}
}
