package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
)

func TestMain(m *testing.M) {
	faultdisk.Main()
	os.Exit(etcdtest.Run(m))
}

func newChecker() *fsChecker {
	v := volumes.NewTable().Add(records.Volume{Name: "Volume1"})
	return &fsChecker{mgr: &Manager{}, v: v, log: slog.New(slog.DiscardHandler)}
}

// A repair that would pause I/O for too long is refused.
func TestRepairsThatAreNotBegun(t *testing.T) {
	began := func(ago time.Duration) *RepairRequest {
		return &RepairRequest{PausedAt: time.Now().Add(-ago), Limit: RepairWaitLimit}
	}
	waiting := began(time.Hour)
	waiting.Request.Wait = true
	s := newChecker()
	for name, row := range map[string]struct {
		o     *RepairRequest
		check time.Duration
		words []string // expected in the refusal; nil if the repair may begin
	}{
		"a short one":                           {began(0), time.Second, nil},
		"the longest":                           {began(0), 7 * time.Second, nil},
		"one that takes too long":               {began(0), 8 * time.Second, []string{"its repair may take 41s", "40s", "--wait"}},
		"one whose check took most of the time": {began(35 * time.Second), 2 * time.Second, []string{"its repair may take 11s", "--wait"}},
		"one that may wait":                     {waiting, time.Hour, nil},
		"one where nothing was served":          {&RepairRequest{Limit: RepairWaitLimit}, time.Hour, nil},
	} {
		err := s.checkDuration(row.o, row.check)
		if row.words == nil {
			if err != nil {
				t.Errorf("%s: %v", name, err)
			}
			continue
		}
		t.Log(name)
		apitest.WantRefusal(t, err, api.Refused, row.words...)
	}
}

// A repair that could write after its node was fenced is refused, even to complete an interrupted
// one.
func TestRepairsThatCouldWriteLater(t *testing.T) {
	s := newChecker()
	alone, several := &volumes.Attachment{}, &volumes.Attachment{Fencer: &volumes.Fencer{}}
	must(t, s.checkFenceable(alone, "ext4", false))
	s.v.Shared.Store(true)
	apitest.WantRefusal(t, s.checkFenceable(alone, "ext4", false), api.Refused, "several nodes")
	must(t, s.checkFenceable(several, "ext4", true))
	apitest.WantRefusal(t, s.checkFenceable(several, "ext4", false), api.Refused, "several nodes", "modprobe fuse", "e2fsck -f")
}

// dirtyLogScript leaves an unmounted volume with a change only in its log, as a lost coordinator
// does.
const dirtyLogScript = `
mount -t xfs "$1" "$2"
echo x >"$2/last"
xfs_io -x -c 'shutdown -f' "$2"
umount "$2"
`

func newDirtyVolume(t *testing.T) *device.Device {
	if os.Geteuid() != 0 {
		t.Skip("needs root: loop devices, mounts")
	}
	return formatDirty(t, loopdev.Scratch(t, 400<<20, loopdev.Options{}).Path)
}

func formatDirty(t *testing.T, path string) *device.Device {
	blank, err := device.Open(path)
	must(t, err)
	must(t, errors.Join(filesystem.Format(t.Context(), blank, filesystem.FormatOptions{FS: filesystem.XFS}), blank.Close()))
	out, err := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-ec", dirtyLogScript, "sh",
		path, t.TempDir()).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	dev, err := device.Open(path)
	must(t, err)
	t.Cleanup(func() { must(t, dev.Close()) })
	return dev
}

// A dirty log is not damage. It is replayed before the check even if no coordinator has to be
// fenced, because a failed mount also leaves one.
func TestLogThatWasLeftIsNoDamage(t *testing.T) {
	s, dev := newChecker(), newDirtyVolume(t)
	req := &RepairRequest{Request: api.Repair{CheckOnly: true}, Progress: func(api.RepairStep) {}, Ctx: t.Context(), Limit: RepairWaitLimit}
	must(t, s.check(t.Context(), &volumes.Attachment{Device: dev}, &elections.Term{}, req, nil))
	if !req.Result.Checked || req.Result.Damaged {
		t.Errorf("%+v", req.Result)
	}
}

// A log that cannot be replayed only because the disk refuses writes is no damage, and --force does not discard it.
func TestIntactLogIsKept(t *testing.T) {
	s, dev := newChecker(), newDirtyVolume(t)
	readOnly := func(option string) { must(t, exec.Command("blockdev", option, dev.Path).Run()) }
	readOnly("--setro")
	defer readOnly("--setrw")
	req := &RepairRequest{Request: api.Repair{Force: true}, Progress: func(api.RepairStep) {}, Ctx: t.Context()}
	err := s.check(t.Context(), &volumes.Attachment{Device: dev}, &elections.Term{}, req, nil)
	apitest.WantRefusal(t, err, api.Unavailable, "nothing shows that the log is damaged")
	if req.Result.Checked || req.Result.Damaged {
		t.Errorf("%+v", req.Result)
	}
}

// repairRig is a checker with a database, and a volume with a dirty log on a faulty disk.
type repairRig struct {
	*fsChecker

	t    *testing.T
	disk *faultdisk.Disk
	dev  *device.Device
}

func newRepairRig(t *testing.T) *repairRig {
	r := &repairRig{fsChecker: newChecker(), t: t, disk: faultdisk.New(t)}
	r.dev = formatDirty(t, r.disk.Path)
	r.mgr.deps.DB = &cluster.DB{Catalog: records.NewCatalog(etcdtest.Start(t))}
	r.recordEvent = func(context.Context, string, uint64, string) {}
	record, err := r.mgr.deps.DB.AddVolume(t.Context(),
		records.Volume{Name: "Volume1", WWID: "disk", FileSystem: "xfs"})
	must(t, err)
	r.v = volumes.NewTable().Add(record)
	return r
}

// rootOf returns the offset of a B-tree's root in an allocation group that the log does not change.
func (r *repairRig) rootOf(tree string) (off int64) {
	out, err := exec.Command("xfs_db", "-r", "-c", "agf 1", "-c", "addr "+tree, "-c", "daddr", r.dev.Path).Output()
	must(r.t, err)
	_, err = fmt.Sscanf(string(out), "current daddr is %d", &off)
	must(r.t, err)
	return off * 512
}

// run returns the volume's record after a repair that must not stay pending.
func (r *repairRig) run(force bool) (records.Volume, error) {
	ctx := r.t.Context()
	req := &RepairRequest{Request: api.Repair{Force: force}, Progress: func(api.RepairStep) {}, Ctx: ctx}
	failure := r.check(ctx, &volumes.Attachment{Device: r.dev}, &elections.Term{Epoch: 1}, req, nil)
	record, err := r.mgr.deps.DB.Volume(ctx, r.v.ID)
	must(r.t, err)
	if req.Unfinished || record.PendingRepair != nil {
		r.t.Fatalf("the repair stays pending after: %v", failure)
	}
	return record, failure
}

func TestBadSectorIsZeroedOnlyByForce(t *testing.T) {
	r := newRepairRig(t)
	must(t, filesystem.Replay(t.Context(), r.dev, false))
	bad := r.rootOf("cntroot")
	r.disk.Set(t, faultdisk.Faults{Unreadable: bad})
	record, err := r.run(false)
	apitest.WantRefusal(t, err, api.Refused, fmt.Sprint("512 bytes at byte ", bad), "--force")
	if _, err := r.dev.ReadAt(filesystem.AlignedBuffer(512), bad); err == nil || record.Repaired {
		t.Fatalf("the sector was overwritten: %+v", record)
	}

	// A disk without spare sectors must not keep the volume offline.
	r.disk.Set(t, faultdisk.Faults{Unreadable: bad, Unwritable: true})
	if record, err = r.run(true); err == nil || !record.Repaired || !record.ChangedUnmounted {
		t.Fatalf("after a failed overwrite: %+v, %v", record, err)
	}

	r.disk.Set(t, faultdisk.Faults{Unreadable: bad})
	_, err = r.run(true)
	must(t, err)
}

func TestResumedRepairReportsNoCleanLog(t *testing.T) {
	r, ctx := newRepairRig(t), t.Context()
	must(t, filesystem.Replay(ctx, r.dev, false))
	for _, pending := range []*records.PendingRepair{{Epoch: 1}, nil} {
		must(t, r.updateRecord(ctx, func(v *records.Volume) { v.PendingRepair = pending }))
		req := &RepairRequest{Progress: func(api.RepairStep) {}, Ctx: ctx}
		must(t, r.repair(ctx, &volumes.Attachment{Device: r.dev}, &elections.Term{Epoch: 2}, req, &checkOutcome{}))
		if resumed := pending != nil; (r.cleanLog == "") != resumed {
			t.Errorf("resumed: %t; the clean log is %q", resumed, r.cleanLog)
		}
	}
}

// XFS reports this damage with EIO, and leaves the log dirty.
func TestDamageThatEndsRecovery(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newRepairRig(t)
	_, err := r.dev.WriteAt(filesystem.AlignedBuffer(4096), r.rootOf("refcntroot"))
	must(t, err)
	must(t, r.dev.StopWriting())
	t.Log("the replay returns", filesystem.Replay(t.Context(), r.dev, false))
	_, err = r.run(false)
	apitest.WantRefusal(t, err, api.Refused, "--force")
	_, err = r.run(true)
	must(t, err)
	must(t, filesystem.Replay(t.Context(), r.dev, false))
}
