package daemon

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/internal/eventually"
)

// equip gives Volume1 a backup schedule, a hook, auto-grow, an allocation unit, a snapshot format, no automatic
// defragmentation, and the tokens "kept" and "revoked". It returns the schedule's destination.
func (b *testNode) equip() string {
	b.t.Helper()
	c, ctx, to := b.client, b.t.Context(), b.t.TempDir()
	_, err := c.CreateSchedule(ctx, api.ScheduleSpec{Name: "nightly", Task: api.TaskBackup, Sources: []string{"Volume1"},
		When: "0 0 29 2 *", Keep: "2", To: to})
	must(b.t, err)
	_, err = c.SetHook(ctx, api.Hook{Image: "Volume1/a.img", Before: "true", After: "true"})
	must(b.t, err)
	must(b.t, c.SetAutoGrow(ctx, "Volume1", true))
	_, err = c.SetAllocationUnit(ctx, "Volume1", api.SetAllocationUnit{Bytes: 16 << 10})
	must(b.t, err)
	_, err = c.SetSnapshotFormat(ctx, "Volume1", api.SetSnapshotFormat{Format: api.FormatReflink})
	must(b.t, err)
	_, err = c.SetAutoDefragment(ctx, "Volume1", api.AutoDefragment{})
	must(b.t, err)
	for _, name := range []string{"kept", "revoked"} {
		_, err = c.CreateAPIToken(ctx, api.CreateAPIToken{Name: name, Role: "viewer", Volumes: []string{"Volume1"}})
		must(b.t, err)
	}
	return to
}

// runNightly runs that schedule, and checks the number of points, their folder, and whether the newest is full.
func (b *testNode) runNightly(to string, points int, full bool) {
	b.t.Helper()
	_, err := b.runAsScheduled("nightly")
	must(b.t, err)
	all, err := b.client.BackupPoints(b.t.Context(), to, "", "")
	must(b.t, err)
	folders, _ := filepath.Glob(to + "/Volume1-*")
	if len(all) != points || len(folders) != 1 || all[points-1].Images[0].Full != full {
		b.t.Fatalf("folders %v, points %+v", folders, all)
	}
}

func (b *testNode) addDisk(r api.AddVolume, note string) {
	b.t.Helper()
	v, err := b.client.AddVolume(b.t.Context(), r)
	must(b.t, err)
	if notes := strings.Join(v.Notes, "\n"); !strings.Contains(notes, note) || note == "" && notes != "" {
		b.t.Fatalf("notes %q, want %q", notes, note)
	}
}

// wantSetup checks what is in effect, given as words.
func (b *testNode) wantSetup(volume, want string) {
	b.t.Helper()
	c, ctx := b.client, b.t.Context()
	var got []string
	v, err := c.Volume(ctx, volume)
	if must(b.t, err); v.AutoGrow {
		got = append(got, "auto-grow")
	}
	if v.AutoGrow != (v.AllocationUnit == 16<<10) {
		b.t.Errorf("the allocation unit, %d, has not come along with auto-grow", v.AllocationUnit)
	}
	if v.AutoGrow != (v.SnapshotFormat == api.FormatReflink) {
		b.t.Errorf("the snapshot format, %s, has not come along with auto-grow", v.SnapshotFormat)
	}
	if v.AutoGrow == v.AutoDefragment.On {
		b.t.Errorf("the setting of defragmentation, %+v, has not come along with auto-grow", v.AutoDefragment)
	}
	if _, err := c.Hook(ctx, volume+"/a.img"); err == nil {
		got = append(got, "hook")
	}
	schedules, err := c.Schedules(ctx)
	must(b.t, err)
	for _, s := range schedules {
		if s.Volume == volume {
			got = append(got, s.Name)
		}
	}
	tokens, err := c.APITokens(ctx)
	must(b.t, err)
	for _, token := range tokens {
		if slices.Equal(token.Volumes, []string{volume}) {
			got = append(got, token.Name)
		}
	}
	if strings.Join(got, " ") != want {
		b.t.Fatalf("%s has %v, want %q", volume, got, want)
	}
}

func (b *testNode) approveAll() {
	b.t.Helper()
	w, err := b.client.WaitingSetup(b.t.Context(), "Volume1")
	must(b.t, err)
	must(b.t, b.client.ApproveSetup(b.t.Context(), "Volume1", api.ApproveSetup{Digest: w.Digest}))
}

func TestVolumeReturnsAfterEject(t *testing.T) {
	b, device := newBackupNode(t, "a.img")
	c, ctx, to := b.client, t.Context(), b.equip()
	b.runNightly(to, 1, true)
	before, err := c.Volume(ctx, "Volume1")
	must(t, err)
	must(t, c.EjectVolume(ctx, "Volume1"))
	must(t, c.RevokeAPIToken(ctx, "revoked"))
	c = b.restart()
	b.awaitProblem("schedule-no-volume", true)
	s, err := c.Schedule(ctx, "nightly")
	if err != nil || s.Volume != "Volume1 (ejected)" || s.State != api.ScheduleWaiting || !s.Next.IsZero() {
		t.Fatalf("%+v, %v", s, err)
	}
	if b.daemon.parts.volumes.Ejected("") {
		t.Error("a schedule without a volume, as for the database, would wait for one")
	}
	b.addDisk(api.AddVolume{Device: b.disk(), Format: "xfs"}, "")
	b.wantSetup("Volume1", "") // the name alone inherits nothing
	must(t, c.EjectVolume(ctx, "Volume1"))

	b.addDisk(api.AddVolume{Device: device}, "it was volume Volume1")
	b.wantSetup("Volume1", "auto-grow hook nightly kept")
	b.awaitProblem("schedule-no-volume", false)
	if after, err := c.Volume(ctx, "Volume1"); err != nil || after.Epoch < before.Epoch+2 {
		t.Errorf("epoch %d after %d, %v", after.Epoch, before.Epoch, err)
	}
	if w, err := b.client.WaitingSetup(ctx, "Volume1"); err != nil || w.Digest != "" {
		t.Errorf("waiting: %+v, %v", w, err)
	}
	b.runNightly(to, 2, false)
}

// The volume has a random ID, as from an older release, which only its label can tell.
func TestVolumeMovesToAnotherCluster(t *testing.T) {
	first, ctx := newTestNode(t), t.Context()
	first.start()
	device := first.disk()
	must(t, exec.Command("mkfs.xfs", "-q", device).Run())
	_, err := first.daemon.db.AddVolume(ctx, records.Volume{Name: "Volume1", WWID: wwidOf(t, device)})
	must(t, err)
	first.restart()
	first.createImages("a.img")
	to := first.equip()
	first.runNightly(to, 1, true)
	first.runNightly(to, 2, false)
	_, err = first.client.ChangeImage(ctx, "Volume1/a.img", api.ChangeImage{BackupExempt: new(true)})
	must(t, err)
	must(t, first.client.EjectVolume(ctx, "Volume1"))

	second := newTestNode(t)
	second.start()
	second.addDisk(api.AddVolume{Device: device}, "volume approve Volume1")
	second.wantSetup("Volume1", "auto-grow")
	second.approveAll()
	moved, err := second.daemon.db.Volume(ctx, second.daemon.parts.volumes.All()[0].ID)
	if err != nil || moved.ImageSettings("a.img").BackupExempt {
		t.Errorf("a disk has exempted its image from backups: %+v, %v", moved, err)
	}
	second.wantSetup("Volume1", "auto-grow hook nightly kept revoked")
	second.runNightly(to, 2, false) // the first cluster's oldest point expires
	must(t, second.client.RevokeAPIToken(ctx, "revoked"))
	must(t, second.client.EjectVolume(ctx, "Volume1"))

	// Neither cluster's revocation is undone by the other.
	must(t, first.client.RevokeAPIToken(ctx, "kept"))
	first.addDisk(api.AddVolume{Device: device}, "it was volume Volume1")
	first.approveAll()
	first.wantSetup("Volume1", "auto-grow hook nightly")
}

func TestVolumeAfterRestoredDatabase(t *testing.T) {
	b, ctx := newTestNode(t).inCluster(), t.Context()
	c := b.start()
	_, err := c.InitCluster(ctx)
	must(t, err)
	b.addDisk(api.AddVolume{Device: b.disk(), Format: "xfs"}, "")
	b.createImages("a.img")
	_, err = c.CreateAPIToken(ctx, api.CreateAPIToken{Name: "early", Role: "viewer", Volumes: []string{"Volume1"}})
	must(t, err)
	restore := b.saveDatabase()
	b.awaitOnDisk(`"early"`)
	must(t, c.RevokeAPIToken(ctx, "early"))
	b.equip()
	b.awaitOnDisk(`"name":"revoked"`)
	restore()
	eventually.True(t, "the setup waits", func() bool {
		w, _ := b.client.WaitingSetup(ctx, "Volume1")
		v, _ := b.client.Volume(ctx, "Volume1")
		return w.Digest != "" && v.AutoGrow
	})
	b.wantSetup("Volume1", "auto-grow")
	b.approveAll()
	b.wantSetup("Volume1", "auto-grow hook nightly kept revoked")
}

// saveDatabase returns a function that restarts the node with its database as it is now.
func (b *testNode) saveDatabase() (restore func()) {
	b.t.Helper()
	var saved, out bytes.Buffer
	_, err := b.client.SaveCluster(b.t.Context(), &saved)
	must(b.t, err)
	file := filepath.Join(b.t.TempDir(), "saved")
	must(b.t, os.WriteFile(file, saved.Bytes(), 0o600))
	return func() {
		b.stop()
		if code := restoreFile(b.t.Context(), b.config, &commandOptions{restore: file}, &out, &out); code != exitOK {
			b.t.Fatalf("exit %d: %s", code, &out)
		}
		b.start()
	}
}

// The restored database knows one volume as ejected, and not the other.
func TestEpochsAfterRestoredDatabase(t *testing.T) {
	b, ctx := newTestNode(t).inCluster(), t.Context()
	_, err := b.start().InitCluster(ctx)
	must(t, err)
	disks, epochs := map[string]string{"Known": b.disk(), "Later": b.disk()}, map[string]uint64{}
	b.addDisk(api.AddVolume{Device: disks["Known"], Name: "Known", Format: "xfs"}, "")
	must(t, b.client.EjectVolume(ctx, "Known"))
	restore := b.saveDatabase()
	b.addDisk(api.AddVolume{Device: disks["Known"], Name: "Known"}, "it was volume Known")
	b.addDisk(api.AddVolume{Device: disks["Later"], Name: "Later", Format: "xfs"}, "")
	for name := range disks {
		v, err := b.client.Volume(ctx, name)
		must(t, err)
		epochs[name] = v.Epoch
	}
	must(t, b.client.EjectVolume(ctx, "Known")) // so only the database can tell its epoch
	restore()
	for name, disk := range disks {
		v, err := b.client.AddVolume(ctx, api.AddVolume{Device: disk, Name: name})
		if err != nil || v.Epoch <= epochs[name] {
			t.Errorf("%s: epoch %d after %d, %v", name, v.Epoch, epochs[name], err)
		}
	}
}

// A token of two volumes is revoked after the first has moved, and the second brings the news.
func TestRevocationMovesWithSecondVolume(t *testing.T) {
	first, one := newBackupNode(t)
	ctx, two := t.Context(), first.disk()
	first.addDisk(api.AddVolume{Device: two, Name: "Two", Format: "xfs"}, "")
	both := api.CreateAPIToken{Name: "both", Role: "viewer", Volumes: []string{"Volume1", "Two"}}
	_, err := first.client.CreateAPIToken(ctx, both)
	must(t, err)
	must(t, first.client.EjectVolume(ctx, "Volume1"))
	first.awaitOnDisk(`"both"`)
	must(t, first.client.RevokeAPIToken(ctx, "both"))
	must(t, first.client.EjectVolume(ctx, "Two"))

	second := newTestNode(t)
	second.start()
	second.addDisk(api.AddVolume{Device: one}, "volume approve Volume1")
	second.approveAll()
	second.wantSetup("Volume1", "both")
	second.addDisk(api.AddVolume{Device: two, Name: "Two"}, "")
	second.wantSetup("Volume1", "")
}

// awaitOnDisk waits until the setup on the only volume contains text.
func (b *testNode) awaitOnDisk(text string) {
	b.t.Helper()
	p := b.daemon.parts
	eventually.True(b.t, text+" is on the disk", func() bool {
		term := p.failover.LocalCoordinator(p.volumes.All()[0])
		if term == nil {
			return false
		}
		data, _ := term.Parts().Ownership.ReadSetup()
		return bytes.Contains(data, []byte(text))
	})
}

// copyOf returns another device with the content of Volume1's.
func (b *testNode) copyOf(device string) string {
	b.t.Helper()
	must(b.t, b.client.OfflineVolume(b.t.Context(), "Volume1", true))
	copied := b.disk()
	must(b.t, exec.Command("dd", "if="+device, "of="+copied, "bs=1M", "conv=fsync,sparse").Run())
	_, err := b.client.OnlineVolume(b.t.Context(), "Volume1")
	must(b.t, err)
	return copied
}

func TestCloneIsAnotherVolume(t *testing.T) {
	b, device := newBackupNode(t, "a.img")
	b.equip()
	b.awaitOnDisk(`"name":"revoked"`)
	clone := b.copyOf(device)
	must(t, b.client.OfflineVolume(t.Context(), "Volume1", true)) // so that XFS mounts its twin
	b.addDisk(api.AddVolume{Device: clone, Name: "Clone"}, "a separate volume")
	must(t, b.client.EjectVolume(t.Context(), "Clone"))
	must(t, b.client.ForceEjectVolume(t.Context(), "Volume1")) // offline, so it cannot convert snapshots
	b.addDisk(api.AddVolume{Device: clone}, "it was volume Clone")
	b.approveAll()
	b.wantSetup("Volume1", "")
	must(t, b.client.EjectVolume(t.Context(), "Volume1"))
	b.addDisk(api.AddVolume{Device: device}, "it was volume Volume1")
	b.wantSetup("Volume1", "auto-grow hook nightly kept revoked")

	_, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: device, AllowUnfenced: true})
	apitest.WantRefusal(t, err, api.Refused, "volume set Volume1 --allow-unfenced on")
}

// The label is read before anybody is fenced, so not a sector may be written for it.
func TestLabelIsReadWithoutWriting(t *testing.T) {
	b := newTestNode(t)
	b.start()
	for _, kind := range []string{"xfs", "ext4", "ext4 unclean"} {
		path := b.disk()
		fs, _, unclean := strings.Cut(kind, " ")
		b.addDisk(api.AddVolume{Device: path, Format: fs}, "")
		id := b.daemon.parts.volumes.All()[0].ID
		must(t, b.client.EjectVolume(t.Context(), "Volume1"))
		if unclean {
			must(t, exec.Command("debugfs", "-w", "-R", "feature needs_recovery", path).Run())
		}
		written := func() string {
			stat, err := os.ReadFile("/sys/block/" + filepath.Base(path) + "/stat")
			must(t, err)
			return strings.Fields(string(stat))[6]
		}
		dev, err := device.Open(path)
		must(t, err)
		before := written()
		marks, err := coordinator.PeekMarks(t.Context(), dev)
		if err != nil || marks.Label.ID != id || marks.Cluster != "" || written() != before {
			t.Errorf("%s: %+v, want %s; %s sectors written after %s; %v", kind, marks, id, written(), before, err)
		}
		must(t, dev.Close())
	}
}

// An ext4 that was not unmounted is read by debugfs, which here counts its calls and can fail.
func TestUnreadLabelIsRefused(t *testing.T) {
	debugfs, err := exec.LookPath("debugfs")
	must(t, err)
	tools := t.TempDir()
	script := "#!/bin/sh\ncd " + tools + "; echo >>calls\n" +
		"if [ -e broken ]; then echo Input/output error >&2; else exec " + debugfs + ` "$@"; fi`
	must(t, os.WriteFile(tools+"/debugfs", []byte(script), 0o700))
	t.Setenv("PATH", tools+":"+os.Getenv("PATH"))
	b := newTestNode(t)
	b.start()
	add := api.AddVolume{Device: b.disk(), Name: "Volume1"}
	b.addDisk(api.AddVolume{Device: add.Device, Format: "ext4"}, "")
	must(t, b.client.EjectVolume(t.Context(), "Volume1"))
	must(t, exec.Command(debugfs, "-w", "-R", "feature needs_recovery", add.Device).Run())

	add.TakeOver = true // its log is dirty
	must(t, os.WriteFile(tools+"/broken", nil, 0o600))
	_, err = b.client.AddVolume(t.Context(), add)
	apitest.WantRefusal(t, err, api.Unavailable, "cannot be identified", "Input/output error")

	must(t, errors.Join(os.Remove(tools+"/broken"), os.Remove(tools+"/calls")))
	b.addDisk(add, "it was volume Volume1")
	if calls, err := os.ReadFile(tools + "/calls"); len(calls) != 3 {
		t.Errorf("the label and the owner were read in %d calls: %v", len(calls), err)
	}
}

func TestUnreadLabelYieldsToForce(t *testing.T) {
	b := newTestNode(t)
	b.start()
	add := api.AddVolume{Device: b.disk(), Name: "Volume1"}
	b.addDisk(api.AddVolume{Device: add.Device, Format: "ext4"}, "")
	must(t, b.client.EjectVolume(t.Context(), "Volume1"))
	must(t, exec.Command("debugfs", "-w", "-R", "feature needs_recovery", add.Device).Run())
	t.Setenv("PATH", t.TempDir())
	add.TakeOver = true // its log is dirty
	_, err := b.client.AddVolume(t.Context(), add)
	apitest.WantRefusal(t, err, api.Unavailable, "e2fsprogs", "mount and unmount it once", "--force")
	add.Force = true
	b.addDisk(add, "its volume ID was not read")
}

func TestOtherFileSystemHasNoLabel(t *testing.T) {
	b, _ := newBackupNode(t)
	path := b.disk()
	must(t, exec.Command("mkfs.ext2", "-q", path).Run())
	_, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: path, Name: "Other"})
	apitest.WantRefusal(t, err, api.Refused, "--format")
}
