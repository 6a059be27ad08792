package daemon

import (
	"context"
	"fmt"
	neturl "net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// whileStopped calls change with the root of the XFS on device, which is mounted by hand.
func (b *testNode) whileStopped(device string, change func(root string)) {
	b.t.Helper()
	b.stop()
	root := b.t.TempDir()
	eventually.NoError(b.t, "the volume is mounted", func() error { return unix.Mount(device, root, "xfs", 0, "") })
	func() {
		defer func() { must(b.t, unix.Unmount(root, 0)) }()
		change(root)
	}()
	b.start()
	b.bringOnline()
}

// wantRecovered checks the origins of the recovered images, and returns the images in the order of their origins.
func (b *testNode) wantRecovered(origins ...string) []api.RecoveredImage {
	b.t.Helper()
	all, err := b.client.RecoveredImages(b.t.Context(), "")
	must(b.t, err)
	slices.SortFunc(all, func(a, b api.RecoveredImage) int { return strings.Compare(a.Origin, b.Origin) })
	if !slices.EqualFunc(all, origins, func(r api.RecoveredImage, origin string) bool { return r.Origin == origin }) {
		b.t.Fatalf("the recovered images are %+v; want the origins %q", all, origins)
	}
	return all
}

// loseFolder destroys the first block of the folder vms, and repairs the volume.
func (b *testNode) loseFolder(device, fs string) api.RepairResult {
	b.t.Helper()
	must(b.t, b.client.OfflineVolume(b.t.Context(), "Volume1", true))
	if fs == "xfs" {
		damage(b.t, device, "path /vms", "dblock 0", "type data", "write fill 0 0 512")
	} else if out, err := exec.Command("debugfs", "-w", "-R", "zap_block -f /vms 0", device).CombinedOutput(); err != nil {
		b.t.Fatalf("%v: %s", err, out)
	}
	b.bringOnline()
	result, err := b.client.RepairVolume(b.t.Context(), "Volume1", api.Repair{Wait: true}, func(api.RepairStep) {})
	must(b.t, err)
	return result
}

func TestRecoveredImagesGoBack(t *testing.T) {
	loopdev.NeedsDirect(t)
	for _, fs := range []string{"xfs", "ext4"} {
		t.Run(fs, func(t *testing.T) { testRecoveredImagesGoBack(t, fs) })
	}
}

func testRecoveredImagesGoBack(t *testing.T, fs string) {
	b, ctx := newTestNode(t), t.Context()
	b.start()
	device := b.disk()
	_, err := b.client.AddVolume(ctx, api.AddVolume{Device: device, Format: fs})
	must(t, err)
	paths := []string{"vms/a.img"}
	for _, letter := range "bcd" { // so long that the folder needs a block
		paths = append(paths, "vms/"+strings.Repeat(string(letter), 120))
	}
	b.createImages(paths...)
	_, err = b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(ctx, iqn, api.Map{Image: "Volume1/vms/a.img"})
	must(t, err)
	must(t, qemuIO(t, b.portal(), "", "write -P 7 0 64k", "flush"))

	if result := b.loseFolder(device, fs); result.RecoveredImages != len(paths) {
		t.Errorf("the repair's result: %+v", result)
	}
	b.awaitProblem("images-recovered", true)
	all := b.wantRecovered(paths...)
	if len(all[0].Mapped) != 1 {
		t.Errorf("the LUN is not shown: %+v", all[0])
	}
	_, err = b.client.Image(ctx, "Volume1/vms/a.img")
	apitest.WantRefusal(t, err, api.Busy, "image recover")
	apitest.WantRefusal(t, b.client.DeleteImage(ctx, "Volume1/vms/a.img", true), api.Busy, "image recover")
	_, err = b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/vms/a.img", Size: 1 << 20})
	apitest.WantRefusal(t, err, api.Busy, "image recover")
	_, err = b.client.Map(ctx, iqn, api.Map{Image: all[0].Name()})
	apitest.WantRefusal(t, err, api.Invalid, "image recover")
	_, err = b.client.ChangeImage(ctx, all[0].Name(), api.ChangeImage{Name: "Volume1/away.img"})
	apitest.WantRefusal(t, err, api.Busy, "unmap")
	must(t, b.exportAndRead(api.Transfer{Image: all[0].Name()}, "read -P 7 0 64k"))

	must(t, b.client.DeleteImage(ctx, all[1].Name(), true))
	b.createImages("stranger")
	_, err = b.client.ChangeImage(ctx, "Volume1/stranger", api.ChangeImage{Name: "Volume1/" + paths[2]})
	must(t, err)
	done, err := b.client.RecoverImages(ctx, "Volume1", api.RecoverImages{})
	if err != nil || len(done.PutBack) != 2 || len(done.Left) != 1 || done.Left[0].Origin != paths[2] {
		t.Fatalf("%+v, %v", done, err)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 7 0 64k"))
	_, err = b.client.ChangeImage(ctx, all[2].Name(), api.ChangeImage{Name: "Volume1/" + paths[2]})
	apitest.WantRefusal(t, err, api.Exists)
	_, err = b.client.ChangeImage(ctx, all[2].Name(), api.ChangeImage{Name: "Volume1/other.img"})
	must(t, err)
	b.wantRecovered()
	b.awaitProblem("images-recovered", false)
}

// exportAndRead runs a command of qemu-io on an export.
func (b *testNode) exportAndRead(r api.Transfer, command string) error {
	r.Export = true
	_, err := b.client.Transfer(b.t.Context(), r, func(ctx context.Context, p api.TransferPoint) error {
		url := fmt.Sprintf("nbd+unix:///%s?socket=%s", neturl.PathEscape(p.Name), p.Socket)
		out, err := exec.CommandContext(ctx, "qemu-io", "-r", "-f", "raw", "-c", command, url).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	return err
}

// moveToLostAndFound does to the files that match what a repair does to those of a lost folder.
func moveToLostAndFound(t *testing.T, root, pattern string) (moved []string) {
	t.Helper()
	files, err := filepath.Glob(root + "/" + pattern)
	must(t, err)
	must(t, os.MkdirAll(root+"/lost+found", 0o700))
	for _, p := range files {
		var st unix.Stat_t
		must(t, unix.Stat(p, &st))
		moved = append(moved, fmt.Sprintf("%s/lost+found/%d", root, st.Ino))
		must(t, os.Rename(p, moved[len(moved)-1]))
	}
	return moved
}

// The image has lost its origin too, so only the record of its LUN tells its path.
func TestRecoveredImageIsNotTakenForDeleted(t *testing.T) {
	b, device := newBackupNode(t, "db.img", "web.img")
	ctx := t.Context()
	_, err := b.client.SetSnapshotFormat(ctx, "Volume1", api.SetSnapshotFormat{Format: api.FormatReflink})
	must(t, err)
	_, err = b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(ctx, iqn, api.Map{Image: "Volume1/db.img"})
	must(t, err)
	r := nightlyBackup("s", "")
	r.Task, r.Keep = api.TaskSnapshot, "2"
	_, err = b.client.CreateSchedule(ctx, r)
	must(t, err)
	order := api.RunBackup{Volume: "Volume1", To: t.TempDir(), Keep: "1"}
	b.runBackups(order, 1)
	for run := range 4 {
		if run == 2 {
			b.whileStopped(device, func(root string) {
				must(t, unix.Removexattr(moveToLostAndFound(t, root, "db.img")[0], "trusted.lunar.origin"))
			})
		}
		_, err = b.runAsScheduled("s")
		must(t, err)
	}
	b.runBackups(order, 2)
	b.wantRecovered("db.img")
	_, err = b.client.RecoverImages(ctx, "Volume1", api.RecoverImages{})
	must(t, err)
	all, err := b.client.ImageSnapshots(ctx, "Volume1/db.img")
	if err != nil || len(all) != 3 {
		t.Errorf("want two scheduled snapshots and the backup's base: %+v, %v", all, err)
	}
	if run, err := b.client.RunBackup(ctx, order); err != nil || strings.Contains(fmt.Sprint(run.Warnings), "in full") {
		t.Errorf("the next backup: %+v, %v", run, err)
	}
}

func (b *testNode) volumeDevice() string {
	b.t.Helper()
	v, err := b.client.Volume(b.t.Context(), "Volume1")
	must(b.t, err)
	return v.Device
}

func TestReplicaWaitsForARecoveredImage(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, _ := newSites(t)
	near.createImages("vm/other.img")
	near.createReplica(pausedReplica())
	near.runReplica()
	near.whileStopped(near.volumeDevice(), func(root string) {
		moveToLostAndFound(t, root, "vm/other.img")
		moveToLostAndFound(t, root, ".lunar-replicas/*/points/*") // without its manifests, a primary becomes stale
	})
	_, err := near.client.RunReplica(t.Context(), "vm")
	apitest.WantRefusal(t, err, api.Failed, "image recover")
	near.wantRecovered("vm/other.img")
	_, err = near.client.RecoverImages(t.Context(), "Volume1", api.RecoverImages{})
	must(t, err)
	if point := near.runReplica(); point.Images != 2 {
		t.Errorf("the next point: %+v", point)
	}
}

// The LUN of new.img has the identity of old.img. stale.img records the path of the LUN of gone.img.
func TestRecoveredImageDoesNotGoToAnotherLUN(t *testing.T) {
	b, device := newBackupNode(t, "old.img", "new.img", "stale.img", "gone.img")
	ctx := t.Context()
	_, err := b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	const naa = "60014051111111111111111111111111"
	_, err = b.client.Map(ctx, iqn, api.Map{Image: "Volume1/old.img", NAA: naa})
	must(t, err)
	must(t, b.client.Unmap(ctx, iqn, 0))
	for _, m := range []api.Map{{Image: "Volume1/new.img", NAA: naa}, {Image: "Volume1/gone.img"}} {
		_, err = b.client.Map(ctx, iqn, m)
		must(t, err)
	}
	b.whileStopped(device, func(root string) {
		must(t, os.Remove(root+"/new.img"))
		must(t, os.Remove(root+"/gone.img"))
		must(t, unix.Setxattr(root+"/stale.img", "trusted.lunar.origin", []byte("gone.img"), 0))
		moveToLostAndFound(t, root, "*.img")
	})
	all := b.wantRecovered("gone.img", "old.img")
	if done, err := b.client.RecoverImages(ctx, "Volume1", api.RecoverImages{}); err != nil || len(done.Left) != 2 {
		t.Fatalf("%+v, %v", done, err)
	}
	for _, name := range []string{"Volume1/old.img", "Volume1/new.img"} {
		_, err = b.client.Image(ctx, name)
		apitest.WantRefusal(t, err, api.Busy, "image recover")
	}
	_, err = b.client.ChangeImage(ctx, all[1].Name(), api.ChangeImage{Name: "Volume1/old.img"})
	must(t, err)
}

func TestFailoverBesideAManifestThatCannotGoBack(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	near.createReplica(pausedReplica())
	older := near.runReplica()
	near.runReplica()
	far.whileStopped(far.volumeDevice(), func(root string) {
		if moved := moveToLostAndFound(t, root, ".lunar-replicas/*/points/"+older.Name+"_*"); len(moved) != 1 {
			t.Fatal("the manifests of the older point are", moved)
		}
		if out, err := exec.Command("chattr", "+i", root+"/lost+found").CombinedOutput(); err != nil {
			t.Fatalf("chattr: %v: %s", err, out)
		}
	})
	r, err := far.client.FailoverReplica(t.Context(), "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	must(t, err)
	if !strings.Contains(fmt.Sprint(r.Warnings), "--point "+older.Name) {
		t.Errorf("the older point is not reported as kept: %q", r.Warnings)
	}
}
