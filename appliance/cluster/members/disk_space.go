package members

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// etcd dies when its disk is full. The last free space is therefore kept for elections, members and
// reservations; events and additions by users are refused earlier.
const (
	minFreeSpace = 64 << 20
	spaceCheck   = time.Second
	// Listing alarms writes to the log of every voter, so a member far from its quota does it rarely.
	alarmCheck     = 2 * time.Second
	rareAlarmCheck = time.Minute
)

// watchSpace monitors free space and clears etcd's NOSPACE alarm, until ctx ends.
func (eng *Engine) watchSpace(ctx context.Context) {
	reserve := newSpaceReserve(&eng.options)
	ticks := 0
	for range clock.Ticks(ctx, spaceCheck) {
		ticks++
		eng.checkDisk()
		reserve.adjust()
		if s := eng.keyring.identity.Load(); s != nil {
			_ = s.flush() // retried at the next tick
		}
		m, _ := eng.running()
		if m == nil || !m.Alive() || m.Stalled.Load() || ticks%int(eng.alarmInterval()/spaceCheck) != 0 {
			continue
		}
		if err := eng.clearAlarm(ctx, m); err != nil && ctx.Err() == nil {
			eng.log.Warn("cannot free space in the cluster database", "err", err)
		}
	}
}

func (eng *Engine) checkDisk() {
	var st unix.Statfs_t
	if unix.Statfs(eng.options.Dir, &st) != nil {
		return
	}
	low := st.Bavail*uint64(st.Bsize) < eng.options.minFreeSpace()
	if eng.diskLow.Swap(low) == low {
		return
	}
	if low {
		eng.log.Error("the state directory's disk is nearly full: changes are refused until space is freed",
			"dir", eng.options.Dir)
		return
	}
	eng.log.Info("the state directory's disk has free space again", "dir", eng.options.Dir)
}

// minFreeSpace returns the free space below which the disk counts as nearly full: at most a quarter
// of its size.
func (o *Options) minFreeSpace() uint64 {
	var st unix.Statfs_t
	if unix.Statfs(o.Dir, &st) != nil {
		return minFreeSpace
	}
	return min(minFreeSpace, st.Blocks*uint64(st.Bsize)/4)
}

// refuseGrowth returns ErrFull if the disk is nearly full and ops write records that are not
// essential.
func (eng *Engine) refuseGrowth(ops []clientv3.Op) error {
	if !eng.diskLow.Load() {
		return nil
	}
	for _, op := range ops {
		if op.IsPut() && isNonessential(string(op.KeyBytes())) {
			return fmt.Errorf("%w: the disk of %s is nearly full; free some space there", store.ErrFull, eng.options.Dir)
		}
	}
	return nil
}

func isNonessential(key string) bool {
	for _, prefix := range []string{store.VolumeNameKeys, store.TargetKeys, store.EventKeys, store.AuditKeys, store.TokenKeys} {
		if strings.HasPrefix(key, prefix) {
			return true
		}
	}
	return false
}

// databaseFile returns the path of etcd's database in a state directory.
func databaseFile(dir string) string { return filepath.Join(dir, "etcd", "member", "snap", "db") }

func (eng *Engine) alarmInterval() time.Duration {
	if info, err := os.Stat(databaseFile(eng.options.Dir)); err == nil && info.Size() < eng.options.quota/2 {
		return rareAlarmCheck
	}
	return alarmCheck
}

// listAlarms returns the cluster's alarms, or none without a quorum. It asks through raft, because
// the server's own list is not safe to read while a snapshot is applied.
func listAlarms(ctx context.Context, m *etcd.Member) []*etcdserverpb.AlarmMember {
	ctx, cancel := context.WithTimeout(ctx, alarmCheck)
	defer cancel()
	resp, _ := m.Embed.Server.Alarm(ctx, &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_GET})
	return resp.GetAlarms()
}

// clearAlarm compacts a local member that has reached its quota, and makes it writable again.
func (eng *Engine) clearAlarm(ctx context.Context, m *etcd.Member) error {
	ctx, cancel := context.WithTimeout(ctx, etcd.StartTimeout)
	defer cancel()
	for _, a := range listAlarms(ctx, m) {
		if a.Alarm == etcdserverpb.AlarmType_NOSPACE && a.MemberID == m.ID() {
			return errors.Join(eng.compact(ctx, m), disarm(ctx, m, (*clientv3.AlarmMember)(a)))
		}
	}
	return nil
}

func (eng *Engine) compact(ctx context.Context, m *etcd.Member) error {
	eng.log.Error("the cluster database has reached its quota; compacting old revisions", "quota", eng.options.quota)
	resp, err := m.Client.Get(ctx, store.Root, clientv3.WithCountOnly())
	if err != nil {
		return err
	}
	if _, err := m.Client.Compact(ctx, resp.Header.Revision, clientv3.WithCompactPhysical()); err != nil &&
		!strings.Contains(err.Error(), "compacted") {
		return err
	}
	// The in-process client's Defragment needs a health server, which it lacks.
	return m.Embed.Server.Backend().Defrag()
}

// disarm clears the alarm if the database is below its quota again.
func disarm(ctx context.Context, m *etcd.Member, a *clientv3.AlarmMember) error {
	if m.Embed.Server.Backend().Size() >= m.Embed.Config().QuotaBackendBytes {
		return fmt.Errorf("%w: the cluster database is too large", store.ErrFull)
	}
	_, err := m.Client.AlarmDisarm(ctx, a)
	return err
}
