package daemon

import (
	"os/exec"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/failover"
)

// requestRepair runs a RepairRequest with the given limit on the pause of I/O.
func (r *repairFixture) requestRepair(what api.Repair, limit time.Duration) *failover.RepairRequest {
	r.t.Helper()
	req := &failover.RepairRequest{Request: what, Progress: func(api.RepairStep) {}, Ctx: r.ctx, Limit: limit, Done: make(chan struct{})}
	must(r.t, r.daemon.parts.failover.Participant(r.daemon.parts.volumes.All()[0]).RequestRepair(req))
	select {
	case <-req.Done:
	case <-r.ctx.Done():
		r.t.Fatal("the check does not end")
	}
	must(r.t, req.MountErr)
	return req
}

// A check that would pause I/O for too long is aborted without changes, and the volume keeps
// serving. With --wait there is no limit.
func TestRepairWaitsNoLongerThanItMay(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	b.createThick()
	req := b.requestRepair(api.Repair{}, time.Nanosecond)
	apitest.WantRefusal(t, req.Err, api.Refused, "the check timed out", "--wait")
	if req.Result.Damaged || req.Unfinished {
		t.Errorf("%+v", req)
	}
	b.checkThick()
	req = b.requestRepair(api.Repair{Wait: true}, time.Nanosecond)
	if must(t, req.Err); !req.Result.Checked || req.Result.Damaged {
		t.Errorf("with --wait: %+v", req.Result)
	}
	b.checkThick()
}

// badLogScript leaves an unmounted volume whose log cannot be replayed, because it changes a file
// whose inode is destroyed. The script's mount ends with its shell.
const badLogScript = `
mount -t xfs "$1" "$2"
echo x >"$2/lost"
inode=$(stat -c %i "$2/lost")
umount "$2"
mount -t xfs "$1" "$2"
echo y >>"$2/lost"
xfs_io -x -c 'shutdown -f' "$2"
umount "$2"
xfs_db -x -c "inode $inode" -c 'write -d core.magic 0' "$1"
`

// A log that cannot be replayed is discarded only with --force.
func TestRepairDiscardsLogOnlyWithForce(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	b.createThick()
	b.stop()
	out, err := exec.CommandContext(b.ctx, "unshare", "--mount", "sh", "-ec", badLogScript, "sh", b.device, t.TempDir()).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	b.start()
	_, err = b.repair(api.Repair{})
	apitest.WantRefusal(t, err, api.Refused, "cannot be replayed", "lunarctl volume repair Volume1 --force")
	record, err := b.daemon.db.Volume(b.ctx, b.daemon.parts.volumes.All()[0].ID)
	if must(t, err); record.PendingRepair != (*records.PendingRepair)(nil) {
		t.Errorf("what was refused is said to be under way: %+v", record.PendingRepair)
	}
	done, err := b.repair(api.Repair{Force: true})
	if must(t, err); !done.Damaged || !done.Repaired {
		t.Errorf("%+v", done)
	}
	b.checkThick()
	b.stop()
	must(t, exec.CommandContext(b.ctx, "xfs_repair", "-n", b.device).Run())
}

// --force only allows the log to be discarded. A log that was replayed is kept.
func TestForcedRepairKeepsReplayableLog(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	b.createThick()
	b.stop()
	origin := func() string {
		out, err := exec.CommandContext(b.ctx, "xfs_db", "-r", "-c", "sb 0", "-c", "addr logstart", "-c", "type data",
			"-c", "print", b.device).Output()
		must(t, err)
		return string(out[:200])
	}
	before := origin()
	damage(t, b.device, "agi 3", "write -d freecount 3")
	b.start()
	done, err := b.repair(api.Repair{Force: true})
	if must(t, err); !done.Repaired {
		t.Errorf("%+v", done)
	}
	b.stop()
	if after := origin(); after != before {
		t.Errorf("the log began with\n%s\nand now with\n%s", before, after)
	}
}
