package backup

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const movedTarget = "iqn.2026-01.lunar.test:moved"

// newVolumesNode has empty volumes of those names.
func newVolumesNode(t *testing.T, volumes ...string) *singleNode {
	t.Helper()
	ctx, l := openLab(t)
	lunard, err := l.Lunard(ctx, lab.Config{})
	labtest.Check(t, err)
	n := &singleNode{Lunard: lunard, t: t, ctx: ctx, lab: l}
	for _, name := range volumes {
		device, err := l.Loop(name, gib)
		labtest.Check(t, err)
		n.script("volume add " + device.Path + " --format xfs --name " + name)
	}
	return n
}

// createDisks maps new images from LUN 0 on, and fills each with 10 plus its number.
func (n *singleNode) createDisks(images ...string) {
	n.script("target create --allow all " + movedTarget)
	for lun, name := range images {
		n.script("image create "+name+" --size 1MiB", fmt.Sprintf("target map %s %s --lun %d", movedTarget, name, lun))
		n.onLUN("write", lun, 10+lun)
	}
}

// onLUN writes a pattern, or reads and expects it.
func (n *singleNode) onLUN(verb string, lun, pattern int) {
	n.t.Helper()
	n.url = n.Export(movedTarget, lun).URLs[0]
	n.write(fmt.Sprintf("%s -P %d 0 64k", verb, pattern))
}

func (n *singleNode) backUp(to string, volumes ...string) {
	n.t.Helper()
	for _, v := range volumes {
		n.script("backup run " + v + " --keep 1 --to " + to)
	}
}

// dropIdentities rewrites the catalogs as release 0.7 does, which keeps identities only in the setups.
func dropIdentities(t *testing.T, destination string) {
	catalogs, _ := filepath.Glob(destination + "/*/catalog-*.json")
	newFields, dropped := regexp.MustCompile(`,"(naa|first_saved)":"\w+"|,"(identified|departed)":true`), false
	for _, name := range catalogs {
		var stored struct{ Catalog json.RawMessage }
		data, err := os.ReadFile(name)
		labtest.Check(t, err)
		labtest.Check(t, json.Unmarshal(data, &stored))
		body := newFields.ReplaceAll(stored.Catalog, nil)
		dropped = dropped || len(body) < len(stored.Catalog)
		data = fmt.Appendf(nil, `{"format":1,"crc32":%d,"catalog":%s}`, crc32.ChecksumIEEE(body), body)
		labtest.Check(t, os.WriteFile(name, data, 0o600))
	}
	if !dropped {
		t.Fatal("no catalog has identities")
	}
}

// TestRestoreVolumesAfterMoves loses a cluster in which images have moved. X is never backed up.
func TestRestoreVolumesAfterMoves(t *testing.T) {
	n, to := newVolumesNode(t, "V", "W", "X", "E"), t.TempDir()
	n.createDisks("V/stays.img", "V/moved.img", "V/unsaved.img", "V/back.img", "E/last.img", "E/unsaved.img")
	n.backUp(to, "V", "E")
	n.script("image move V/moved.img W/new.img", "image move V/unsaved.img X/", "image move V/back.img W/",
		"image move E/last.img W/", "image move E/unsaved.img X/other.img")
	for _, lun := range []int{1, 3, 4} {
		n.onLUN("write", lun, 20+lun)
	}
	n.backUp(to, "W")
	n.script("image move W/back.img V/")
	n.backUp(to, "W", "E", "E", "E")
	points := ctlJSON[[]api.BackupPoint](n, "backup", "points", "E", "--from", to)
	if len(points) != 2 || len(points[0].Images) != 2 || len(points[1].Images) != 0 {
		t.Fatalf("an emptied volume has the points %+v", points)
	}
	stale := filepath.Join(t.TempDir(), "stale") // V has no point since the moves
	runTool(n.ctx, t, "cp", "-a", to, stale)
	n.onLUN("write", 3, 33)
	n.backUp(to, "V")
	n.script("backup verify --from " + to)

	// Only V is lost: its disks that live on elsewhere stay there.
	n.script("target unmap --force "+movedTarget+" 0", "target unmap --force "+movedTarget+" 3",
		"image delete --force V/stays.img", "image delete --force V/back.img")
	n.refused("backup restore V --from "+stale, "the disk is in the cluster as X/unsaved.img")
	n.onLUN("read", 0, 10)
	n.onLUN("read", 1, 21)

	for _, c := range []struct {
		from, order string
		back        int
	}{{stale, "VWE", 23}, {to, "VWE", 33}, {stale, "EWV", 23}, {to, "EWV", 33}} {
		t.Run(fmt.Sprint(c.order, c.back), func(t *testing.T) {
			if c.order == "EWV" {
				dropIdentities(t, c.from)
			}
			n := newVolumesNode(t, "V", "W", "E")
			for _, v := range strings.Split(c.order, "") {
				n.script("backup restore " + v + " --from " + c.from)
			}
			for lun, pattern := range []int{10, 21, 12, c.back, 24, 15} {
				n.onLUN("read", lun, pattern)
			}
			if all := ctlJSON[[]api.Image](n, "image", "list"); len(all) != 6 {
				t.Errorf("%+v", all)
			}
		})
	}
	t.Run("gone", func(t *testing.T) { checkDisksGone(&singleNode{Lunard: n.Lunard, t: t, ctx: n.ctx}) })
	t.Run("choices", func(t *testing.T) {
		n := newVolumesNode(t, "V", "W")
		checkRestoreChoices(n, stale)
		checkTrialIsSpared(n)
	})
}

// checkDisksGone lets the images of the empty volume E go in ways that must lose no copy.
func checkDisksGone(n *singleNode) {
	to := n.t.TempDir()
	wantPlan := func(images int, warning string) {
		n.t.Helper()
		r := ctlJSON[api.VolumeRestore](n, "backup", "restore", "E", "--dry-run", "--from", to)
		if len(r.Images) != images || !strings.Contains(strings.Join(r.Warnings, "\n"), warning) {
			n.t.Errorf("%+v, want %d images and %q", r, images, warning)
		}
	}
	n.script("image create E/a.img --size 1MiB", "image create E/hidden.img --size 1MiB")
	n.backUp(to, "E")
	n.script("image move E/a.img W/", "image move E/hidden.img X/", "volume offline X --force",
		"image create E/a.img --size 1MiB")
	n.backUp(to, "E", "E")
	checkReplacedImagesExpire(n)
	n.script("image delete --force E/a.img") // by mistake
	n.refused("backup run E --to "+to, "no images")
	wantPlan(2, "a volume that the backup could not read")
	wantPlan(2, "is in the cluster as W/a.img") // so its only copy has not expired
	for _, s := range ctlJSON[[]api.Snapshot](n, "snapshot", "list") {
		if s.Volume == "E" && s.Path == "a.img" && s.ImageNow != "" {
			n.t.Errorf("the snapshot of a deleted image: %+v", s)
		}
	}
}

// checkReplacedImagesExpire makes an image anew for each backup while X is offline, and leaves X offline.
func checkReplacedImagesExpire(n *singleNode) {
	to := n.t.TempDir()
	wantPoints := func(want int) {
		n.t.Helper()
		if points := ctlJSON[[]api.BackupPoint](n, "backup", "points", "E", "--from", to); len(points) != want {
			n.t.Errorf("%+v, want %d points", points, want)
		}
	}
	for range 4 {
		n.script("image create E/dump.img --size 1MiB")
		n.backUp(to, "E")
		n.script("image delete --force E/dump.img")
	}
	wantPoints(2) // only the first dump.img may have moved to X
	n.script("volume online X", "image create E/dump.img --size 1MiB")
	n.backUp(to, "E")
	wantPoints(1)
	n.script("image delete --force E/dump.img", "volume offline X --force")
}

// checkRestoreChoices plans V's restore from a point that is older than W's copies.
func checkRestoreChoices(n *singleNode, from string) {
	plan := func(flags ...string) (api.VolumeRestore, string) {
		args := append([]string{"backup", "restore", "V", "--dry-run", "--from", from}, flags...)
		r := ctlJSON[api.VolumeRestore](n, args...)
		return r, strings.Join(r.Warnings, "\n")
	}
	newest, said := plan()
	if len(newest.Images) != 2 || len(newest.Elsewhere) != 2 || !strings.Contains(said, "restore volume W") {
		n.t.Errorf("%+v", newest)
	}
	if r, said := plan("--point", newest.Point); len(r.Images) != 4 || !strings.Contains(said, "has a newer copy") {
		n.t.Errorf("with --point: %+v", r)
	}
	catalogs, _ := filepath.Glob(from + "/W-*/catalog-*")
	for _, file := range catalogs {
		labtest.Check(n.t, os.Remove(file))
	}
	if r, said := plan(); len(r.Images) != 4 || !strings.Contains(said, "was not searched") {
		n.t.Errorf("beside an unreadable folder: %+v", r)
	}
}

// TestRestoreImageFollowsDisk restores single images after moves and renames.
func TestRestoreImageFollowsDisk(t *testing.T) {
	n, to := newVolumesNode(t, "V", "W"), t.TempDir()
	n.createDisks("V/db.img", "V/a.img", "V/b.img", "V/gone.img")
	n.script("image create V/plain.img --size 1MiB") // it is never mapped
	first := n.run(to).Point.Name
	inPlace := func(name, wantImage string, flags ...string) (warnings string) {
		t.Helper()
		args := append([]string{"backup", "restore", name, "--in-place", "--force", "--from", to}, flags...)
		r := ctlJSON[api.ReplacedImage](n, args...)
		if r.Image.Name() != wantImage || r.Snapshot == "" {
			t.Fatalf("%s: %+v, want %s", name, r, wantImage)
		}
		return strings.Join(r.Warnings, "\n")
	}
	n.script("image move V/db.img W/sql.img", "image move V/plain.img W/", "image rename W/plain.img W/d/p.img")
	for _, s := range ctlJSON[[]api.Snapshot](n, "snapshot", "list") {
		if want := map[string]string{"db.img": "W/sql.img", "plain.img": "W/d/p.img"}[s.Path]; s.ImageNow != want {
			t.Errorf("%+v, want %q", s, want)
		}
	}
	for _, name := range []string{"V/db.img", "W/sql.img"} {
		n.onLUN("write", 0, 99)
		inPlace(name, "W/sql.img")
		n.onLUN("read", 0, 10)
	}
	inPlace("V/plain.img", "W/d/p.img")

	n.onLUN("write", 0, 20)
	second := ctlJSON[api.BackupRun](n, "backup", "run", "W", "--to", to).Point.Name
	newest := n.export("W/sql.img")
	n.onLUN("write", 0, 99)
	for _, name := range []string{"V/db.img", "W/sql.img"} {
		n.checkRestore(newest, name, to)
		points := ctlJSON[[]api.BackupPoint](n, "backup", "points", name, "--from", to)
		if len(points) != 2 || len(points[0].Images) != 1 || points[0].Images[0].Now != "W/sql.img" {
			t.Errorf("the points of %s: %+v", name, points)
		}
	}
	n.script("image create V/db.img --size 1MiB") // another disk takes the old name
	n.refused("backup restore V/db.img --in-place --force --from "+to, "--as W/sql.img or --as V/db.img")
	n.refused("backup restore V/db.img --in-place --force --point "+first+" --from "+to, "--as W/sql.img or")
	n.onLUN("read", 0, 99)
	inPlace("V/db.img", "W/sql.img", "--as", "W/sql.img")
	n.onLUN("read", 0, 20)
	inPlace("V/db.img", "W/sql.img", "--as", "W/sql.img", "--point", second)
	inPlace("W/sql.img", "W/sql.img", "--point", first)
	n.onLUN("read", 0, 10)

	for lun := 1; lun <= 3; lun++ {
		n.onLUN("write", lun, 50+lun)
		n.script(fmt.Sprint("target unmap --force ", movedTarget, " ", lun))
	}
	n.script("image rename V/a.img V/t.img", "image rename V/b.img V/a.img", "image rename V/t.img V/b.img",
		"image delete --force V/gone.img", "image create V/gone.img --size 1MiB")
	n.refused("backup restore V/a.img --in-place --from "+to, "is now V/b.img")
	inPlace("V/a.img", "V/b.img", "--as", "V/b.img")
	n.script("target map "+movedTarget+" V/b.img --lun 1", "target map "+movedTarget+" V/a.img --lun 2")
	n.onLUN("read", 1, 11)
	n.onLUN("read", 2, 52)
	n.refused("backup restore V/a.img --in-place --force --from "+to, "--as V/b.img or --as V/a.img")
	n.refused("backup restore V/a.img --in-place --point "+first+" --from "+to, "--as V/b.img or --as V/a.img")
	n.onLUN("write", 1, 61)
	if said := inPlace("V/a.img", "V/a.img", "--point", first); !strings.Contains(said, "is now V/b.img") {
		t.Errorf("a confirmed name warns %q", said)
	}
	n.onLUN("read", 1, 61)
	n.onLUN("read", 2, 11)
	if said := inPlace("V/gone.img", "V/gone.img"); !strings.Contains(said, "it is a different disk") {
		t.Errorf("the namesake of a deleted disk warns %q", said)
	}
	n.script("target map " + movedTarget + " V/gone.img --lun 3 --reuse")
	n.onLUN("read", 3, 13)

	n.script("image create V/slow.img --size 64MiB", "target map "+movedTarget+" V/slow.img --lun 4")
	n.url = n.Export(movedTarget, 4).URLs[0]
	n.write("write -P 1 0 32M")
	n.backUp(to, "V")
	client := api.NewClient(n.Socket)
	defer client.Close()
	slow := api.MoveImage{Image: "V/slow.img", To: "W", MoveOptions: api.MoveOptions{Bandwidth: mib}}
	_, err := client.MoveImage(n.ctx, slow)
	labtest.Check(t, err)
	n.refused("backup restore V/slow.img --in-place --force --from "+to, "is being moved")
}

// checkTrialIsSpared deletes an image of the empty volume V whose identity a trial restore on W has too.
func checkTrialIsSpared(n *singleNode) {
	const trialTarget = "iqn.2026-01.io.lunar:trial"
	to := n.t.TempDir()
	n.script("image create V/db.img --size 1MiB")
	n.backUp(to, "V")
	n.script("backup restore V --as W --from "+to, "image delete --force V/db.img")
	n.refused("backup restore V/db.img --in-place --force --from "+to, "--as W/db.img or --as V/db.img")
	if points := ctlJSON[[]api.BackupPoint](n, "backup", "points", "V", "--from", to); points[0].Images[0].Now != "" {
		n.t.Errorf("the trial restore counts as the deleted disk: %+v", points)
	}
	// Later backups of both volumes must not turn the deletion into a move.
	n.backUp(to, "W")
	n.refused("backup run V --to "+to, "no image")
	n.script("image create V/other.img --size 1MiB")
	n.backUp(to, "V")
	n.refused("backup restore V/db.img --in-place --force --from "+to, "show no move")
	n.script("target create --allow all "+trialTarget, "target map "+trialTarget+" W/db.img --share",
		"image delete --force V/other.img")
	n.refused("backup restore V --from "+to, "W/db.img")
	n.script("target delete --force " + trialTarget)
	folders, _ := filepath.Glob(to + "/V-*")
	n.script("backup restore "+filepath.Base(folders[0])+"/db.img --in-place --as V/db.img --from "+to,
		"image delete --force V/db.img", "image delete --force V/other.img", "image delete --force W/db.img")
}

// Another disk has had the saved disk's number since the backup, and hosts may still have its device.
func TestRestoreVolumeReusesANumberOnRequest(t *testing.T) {
	n, to := newVolumesNode(t, "V", "W"), t.TempDir()
	n.createDisks("V/db.img")
	n.backUp(to, "V")
	n.script("target unmap --force "+movedTarget+" V/db.img", "image delete --force V/db.img",
		"image create W/later.img --size 1MiB", "target map "+movedTarget+" W/later.img --lun 0 --reuse",
		"target unmap --force "+movedTarget+" W/later.img")
	n.refused("backup restore V --from "+to, "is retired")
	n.refused("backup restore V/db.img --reuse --from "+to, "for a whole volume")
	n.script("backup restore V --reuse --from " + to)
	n.onLUN("read", 0, 10)
}
