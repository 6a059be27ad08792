package backup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

// realDestination takes the backups of a simulated volume.
type realDestination struct {
	*backupSimulation
	t       *testing.T
	options destination.Options
}

func newRealDestination(t *testing.T, location string) *realDestination {
	return &realDestination{newSimulation(t, 1, noMutant), t,
		destination.Options{Location: location, Home: t.TempDir(), Timeout: time.Hour}}
}

func (d *realDestination) must(err error) {
	if d.t.Helper(); err != nil {
		d.t.Fatal(err)
	}
}

func (d *realDestination) withStore(use func(destination.Store) error) error {
	d.begin(d.cluster, &simFaults{}, api.RunBackup{Series: "main"})
	s, err := destination.Open(d.ctx, d.options)
	if err != nil {
		return err
	}
	defer s.Close()
	return use(s)
}

func (d *realDestination) addPoint() {
	d.cluster.images[0].content[0]++
	d.must(d.withStore(func(s destination.Store) error { return d.cluster.run.writeTo(d.ctx, s) }))
}

func (d *realDestination) deleteAll(folder string, dryRun bool) (api.BackupDeletion, error) {
	return d.delete(api.DeleteBackup{Volume: folder, All: true, Force: true, DryRun: dryRun})
}

func (d *realDestination) delete(order api.DeleteBackup) (result api.BackupDeletion, err error) {
	err = d.withStore(func(s destination.Store) error {
		c, err := d.cluster.run.svc.newDeletion(order)
		d.must(err)
		all, err := archive.Folders(d.ctx, s)
		d.must(err)
		d.must(c.findFolder(all))
		c.run = d.cluster.run
		err = c.clean(d.ctx, s)
		result = c.result
		return err
	})
	return result, err
}

func filesLike(pattern ...string) []string {
	all, _ := filepath.Glob(filepath.Join(pattern...))
	return all
}

func TestDeleteCopyOfFolder(t *testing.T) {
	to := t.TempDir()
	d, used, spare := newRealDestination(t, to), "V-"+simVolumeID, "Copy-"+simVolumeID
	d.addPoint()
	d.must(os.CopyFS(filepath.Join(to, spare), os.DirFS(filepath.Join(to, used))))
	_, err := d.deleteAll(spare, false)
	d.must(err)
	if len(filesLike(to, spare)) > 0 || len(filesLike(to, used, "*.qcow2")) != 2 || len(d.cluster.kept) != 2 {
		t.Errorf("left: %q, and %d images in snapshots", filesLike(to, "*", "*"), len(d.cluster.kept))
	}
}

func TestDeleteWithoutCatalogTellsWhatGoes(t *testing.T) {
	to := t.TempDir()
	d := newRealDestination(t, to)
	d.addPoint()
	for _, name := range filesLike(to, "*", "catalog-*") {
		d.must(os.Remove(name))
	}
	for _, dryRun := range []bool{true, false} {
		done, err := d.deleteAll("V", dryRun)
		if err != nil || done.Freed == 0 ||
			!strings.Contains(fmt.Sprint(done.Warnings), "includes all 2 of its image files") {
			t.Errorf("dry run %t: %+v, %v", dryRun, done, err)
		}
	}
}

func TestUncatalogedPointStaysUntilItIsDeleted(t *testing.T) {
	const point = "20000101-000000-abcd"
	to := t.TempDir()
	d, file := newRealDestination(t, to), filepath.Join(to, "V-"+simVolumeID, "a@"+point+".00000001.qcow2")
	d.addPoint()
	for _, order := range []api.DeleteBackup{{Points: []string{point}}, {All: true, Force: true}} {
		d.must(os.WriteFile(file, nil, 0o600))
		d.addPoint()
		if warnings := fmt.Sprint(d.cluster.run.result.Warnings); !strings.Contains(warnings, point) {
			t.Errorf("the run's warnings are %s", warnings)
		}
		before := len(filesLike(to, "*", "*.qcow2"))
		order.Volume = "V"
		for _, order.DryRun = range []bool{true, false} {
			_, err := d.delete(order)
			d.must(err)
			if stays := len(filesLike(file)) == 1; stays != order.DryRun {
				t.Errorf("%+v: the file stays: %t", order, stays)
			}
		}
		if left := filesLike(to, "*", "*.qcow2"); !order.All && len(left) != before-1 {
			t.Errorf("of %d files, these are left: %q", before, left)
		}
	}
}

func TestOnlyALostDestinationIsGivenUp(t *testing.T) {
	c := &folderCleanup{order: api.DeleteBackup{All: true, Force: true}}
	list := func(d *realDestination) error {
		return d.withStore(func(s destination.Store) error { _, err := s.List(d.ctx); return err })
	}
	if err := list(newRealDestination(t, t.TempDir()+"/gone")); !c.mayGiveUp(err) {
		t.Errorf("a missing folder: %v", err)
	}
	d := newRealDestination(t, "restic:"+t.TempDir())
	d.options.EnvFile = t.TempDir() + "/mistyped"
	if err := list(d); err == nil || c.mayGiveUp(err) {
		t.Errorf("a missing file of variables: %v", err)
	}
}

// The restic of this test is the real one, but a file named "full" makes it fail where it would repack.
func TestDeleteAtResticThatCannotPrune(t *testing.T) {
	restic, err := exec.LookPath("restic")
	if err != nil || os.Getenv("LUNAR_LONG") == "" {
		t.Skip("needs restic: make suite NAME=backup")
	}
	dir := t.TempDir()
	d := newRealDestination(t, "restic:"+dir+"/repo")
	d.options.EnvFile = dir + "/env"
	d.must(os.WriteFile(dir+"/restic", fmt.Appendf(nil, `#!/bin/bash
if [[ -e %[1]s/full && $* = *prune* && $* != *max-repack-size* ]]; then
	[[ $1 = forget ]] && %[2]s "${@/--prune/-q}"
	echo no space left on device >&2; exit 1
fi
exec %[2]s "$@"
`, dir, restic), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	t.Setenv("RESTIC_PASSWORD", "right")
	d.must(exec.Command(restic, "init", "--no-cache", "-r", dir+"/repo").Run())

	d.must(os.WriteFile(d.options.EnvFile, []byte("RESTIC_PASSWORD=wrong"), 0o600))
	err = d.withStore(func(s destination.Store) error { _, err := s.List(d.ctx); return err })
	if err == nil || destination.MayBeLost(err) {
		t.Errorf("a wrong password: %v", err)
	}

	d.must(os.WriteFile(d.options.EnvFile, []byte("RESTIC_PASSWORD=right"), 0o600))
	d.cluster.images = d.cluster.images[:1]
	d.addPoint()
	d.must(os.WriteFile(dir+"/full", nil, 0o600))
	packs := filesLike(dir, "repo/data/*/*")
	if _, err = d.deleteAll("V", false); api.CodeOf(err) != api.Full || !strings.Contains(err.Error(), "not freed") {
		t.Errorf("the deletion: %v", err)
	}
	if left := filesLike(dir, "repo/data/*/*"); len(left) >= len(packs) {
		t.Errorf("%d packs are left of %d", len(left), len(packs))
	}
}

// fullVolume has no room for a snapshot.
type fullVolume struct{ runSource }

func (fullVolume) takeSnapshot(context.Context) (takenSnapshot, error) {
	return takenSnapshot{}, api.Errorf(api.Full, "the volume is full")
}

// Expiring points before the new one exists is the remedy for a full destination, and frees nothing on the volume.
func TestFullVolumeExpiresNoPoint(t *testing.T) {
	d := newRealDestination(t, t.TempDir())
	for range 3 {
		d.addPoint()
	}
	err := d.withStore(func(s destination.Store) (err error) {
		run := d.cluster.run
		run.source = fullVolume{run.source}
		run.policy, err = retention.Parse("1")
		d.must(err)
		return run.writeTo(d.ctx, s)
	})
	if expired := d.cluster.run.result.Expired; api.CodeOf(err) != api.Full || len(expired) > 0 {
		t.Errorf("%q have expired: %v", expired, err)
	}
}
