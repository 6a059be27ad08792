package members

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

// smallDisk puts a node's state directory on a file system of its own.
func smallDisk(t *testing.T, o *Options, size string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root to mount a small file system")
	}
	if err := unix.Mount("lunar-test", o.Dir, "tmpfs", 0, "size="+size); err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(o.Dir, unix.MNT_DETACH) })
}

// fillDisk fills a node's disk, and keeps it full until stop is called.
func fillDisk(t *testing.T, o *Options) (stop func()) {
	t.Helper()
	path := filepath.Join(o.Dir, "filler")
	f, err := os.Create(path)
	must(t, err)
	for block := make([]byte, 1<<20); err == nil; { // first, or the database could take room that stop does not free
		_, err = f.Write(block)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for ctx.Err() == nil {
			if _, err := f.Write(make([]byte, 64<<10)); err != nil {
				for err == nil || ctx.Err() == nil {
					if _, err = f.Write(make([]byte, 512)); err != nil {
						break
					}
				}
				time.Sleep(20 * time.Millisecond)
			}
		}
	}()
	return func() {
		cancel()
		<-ended
		must(t, errors.Join(f.Close(), os.Remove(path)))
	}
}

// fullDiskTTL is long enough for a busy machine. The end-to-end tests use the default.
const fullDiskTTL = 8 * time.Second

// countSessionLosses starts a session and returns a counter of its losses.
func countSessionLosses(t *testing.T, db *Manager) *atomic.Int32 {
	t.Helper()
	lost := new(atomic.Int32)
	s, err := electionsOf(db).StartSession(t.Context(), elections.SessionOptions{Address: "127.0.0.1", TTL: fullDiskTTL, Log: db.log,
		Lost: func(_ uint64, reason error) {
			lost.Add(1)
			t.Logf("node %s: %v", db.node, reason)
		}})
	must(t, err)
	t.Cleanup(s.Close)
	return lost
}

// churn writes through db until the members of the victims have died of their full disks.
func churn(t *testing.T, db *Manager, victims ...*Manager) {
	t.Helper()
	op, _ := store.PutOp(store.ReservationKeys+"3abc", strings.Repeat("x", 512<<10))
	eventually.True(t, "a suspended database", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _ = db.KV.Commit(ctx, nil, op)
		return !slices.ContainsFunc(victims, func(v *Manager) bool { return !v.Engine.suspended.Load() })
	})
}

// When one voter's disk is full no node loses its session. That node can restart, and votes again
// when there is room.
func TestFullDiskOfOneVoter(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, allowLeaks) {
		return
	}
	o := nodeOptions(t, "a")
	smallDisk(t, &o, "256m")
	a, b, c := openNode(t, o), newNode(t, "b"), newNode(t, "c")
	must(t, a.Init(t.Context()))
	must(t, b.Join(t.Context(), "", newTokenOf(t, a)))
	must(t, c.Join(t.Context(), "", newTokenOf(t, a)))
	waitVoters(t, b, "a", "b", "c")
	var lost []*atomic.Int32
	for _, db := range []*Manager{a, b, c} {
		lost = append(lost, countSessionLosses(t, db))
	}
	empty := fillDisk(t, &o)
	churn(t, b, a)
	mustWrite(t, b, "by b while a's disk is full")
	time.Sleep(fullDiskTTL)
	for i, n := range lost {
		if n.Load() > 0 {
			t.Errorf("node %d lost its session", i+1)
		}
	}
	mustSee(t, a, "by b while a's disk is full")
	must(t, a.Close())
	a = openNode(t, o)
	countSessionLosses(t, a)
	empty()
	waitVoters(t, b, "a", "b", "c")
}

// A single node keeps its session through a full disk, and its database recovers intact.
func TestFullDiskOfASingleNode(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, allowLeaks) {
		return
	}
	o := nodeOptions(t, "a")
	smallDisk(t, &o, "256m")
	a := openNode(t, o)
	mustWrite(t, a, "before")
	s, err := electionsOf(a).StartSession(t.Context(), elections.SessionOptions{TTL: fullDiskTTL, Unshared: true, Log: a.log})
	must(t, err)
	defer s.Close()
	empty := fillDisk(t, &o)
	churn(t, a, a)
	end := s.Deadline()
	eventually.True(t, "a renewal", func() bool { return s.Deadline() > end+int64(time.Second) })
	empty()
	eventually.True(t, "the end of the suspension", func() bool { return !a.Engine.suspended.Load() })
	mustSee(t, a, "before")
	mustWrite(t, a, "after")
	if s.Incarnation() != 1 {
		t.Errorf("incarnation %d", s.Incarnation())
	}
}

// The database recovers as soon as any majority of the voters has room.
func TestFullDisksOfMostVoters(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, allowLeaks) {
		return
	}
	oa, ob := nodeOptions(t, "a"), nodeOptions(t, "b")
	smallDisk(t, &oa, "384m")
	smallDisk(t, &ob, "384m")
	a, b, c := openNode(t, oa), openNode(t, ob), newNode(t, "c")
	must(t, a.Init(t.Context()))
	must(t, b.Join(t.Context(), "", newTokenOf(t, a)))
	must(t, c.Join(t.Context(), "", newTokenOf(t, a)))
	waitVoters(t, c, "a", "b", "c")
	mustWrite(t, c, "before")
	emptyA, emptyB := fillDisk(t, &oa), fillDisk(t, &ob)
	churn(t, c, a, b)
	emptyA()
	eventually.True(t, "the end of a's suspension", func() bool { return !a.Engine.suspended.Load() })
	mustWrite(t, c, "after")
	mustSee(t, a, "before")
	emptyB()
	eventually.True(t, "the end of b's suspension", func() bool { return !b.Engine.suspended.Load() })
	waitVoters(t, c, "a", "b", "c")
}

// The disk fills up while the node is down, and takes the room of the log's next file.
func TestStartOnFullDisk(t *testing.T) {
	t.Parallel()
	o := nodeOptions(t, "n")
	smallDisk(t, &o, "128m")
	db, err := Open(t.Context(), o)
	must(t, err)
	must(t, db.Close())
	f, err := os.Create(filepath.Join(o.Dir, "filler"))
	must(t, err)
	for block := make([]byte, 64<<10); err == nil; {
		_, err = f.Write(block)
	}
	must(t, f.Close())
	db = openNode(t, o)
	spare := func() bool {
		found, _ := filepath.Glob(filepath.Join(o.Dir, "etcd", "member", "wal", "*.tmp"))
		return slices.ContainsFunc(found, func(path string) bool {
			info, err := os.Stat(path)
			return err == nil && info.Size() >= etcd.SegmentBytes
		})
	}
	eventually.True(t, "the next file of the log is allocated", spare)
	must(t, db.Engine.Ping(t.Context()))
}
