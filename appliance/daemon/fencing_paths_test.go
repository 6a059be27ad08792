package daemon

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// reservedDisk fakes a LUN's persistent reservations (SPC-4 5.13) as seen over this node's paths.
type reservedDisk struct {
	mu      sync.Mutex
	paths   []string                         // this node's paths
	scanned []string                         // the paths that Rescan has found
	keys    map[string]device.ReservationKey // by path, including those of other nodes
	kind    device.ReservationType
	count   uint32
}

func (d *reservedDisk) Close() error { return nil }

func (d *reservedDisk) Rescan() ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.scanned = slices.Clone(d.paths)
	return nil, nil
}

func (d *reservedDisk) each(do func(path string) error) (device.PathErrors, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	failed := device.PathErrors{}
	for _, path := range d.scanned {
		if err := do(path); err != nil {
			failed[path] = err
		}
	}
	if len(d.keys) == 0 {
		d.kind = 0
	}
	d.count++
	if len(failed) == len(d.scanned) {
		return failed, failed.Err()
	}
	return failed, nil
}

func (d *reservedDisk) Register(_ context.Context, old, key device.ReservationKey) (device.PathErrors, error) {
	return d.each(func(path string) error {
		if d.keys[path] != old {
			return device.ErrReservationConflict
		}
		if d.keys[path] = key; key == 0 {
			delete(d.keys, path)
		}
		return nil
	})
}

func (d *reservedDisk) RegisterIgnore(_ context.Context, key device.ReservationKey) (device.PathErrors, error) {
	return d.each(func(path string) error { d.keys[path] = key; return nil })
}

func (d *reservedDisk) Unregister(ctx context.Context, key device.ReservationKey) (device.PathErrors, error) {
	return d.Register(ctx, key, 0)
}

func (d *reservedDisk) Reserve(_ context.Context, _ device.ReservationKey, t device.ReservationType) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.kind = t
	return nil
}

func (d *reservedDisk) Clear(context.Context, device.ReservationKey) error {
	_, err := d.each(func(string) error { clear(d.keys); return nil })
	return err
}

func (d *reservedDisk) Preempt(ctx context.Context, own, victim device.ReservationKey, t device.ReservationType) error {
	return d.PreemptAbort(ctx, own, victim, t)
}

func (d *reservedDisk) PreemptAbort(_ context.Context, _, victim device.ReservationKey, _ device.ReservationType) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.keys, func(_ string, k device.ReservationKey) bool { return k == victim })
	d.count++
	return nil
}

func (d *reservedDisk) ReadKeys(context.Context) (device.Registrations, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return device.Registrations{Generation: d.count, Keys: slices.Collect(maps.Values(d.keys))}, nil
}

func (d *reservedDisk) ReadReservation(context.Context) (device.Reservation, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return device.Reservation{Generation: d.count, Type: d.kind}, nil
}

func (d *reservedDisk) Capabilities(context.Context) (device.ReservationCapabilities, error) {
	return device.ReservationCapabilities{APTPL: true}, nil
}

// keysAt returns the keys registered on the given paths.
func (d *reservedDisk) keysAt(paths ...string) (keys []device.ReservationKey) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, path := range paths {
		keys = append(keys, d.keys[path])
	}
	return keys
}

// delayNewSessions holds a session up between its first deadline and its announcement, so that I/O resumes in between.
func delayNewSessions(_ []string, a slog.Attr) slog.Attr {
	if a.Key == slog.MessageKey && a.Value.String() == "cluster session established" {
		time.Sleep(300 * time.Millisecond)
	}
	return a
}

// TestPathsComeAndGo covers a new unregistered path, the stale key of a departed node, and the
// removal of the reservation with the volume.
func TestPathsComeAndGo(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	disk := &reservedDisk{paths: []string{"a"}, keys: map[string]device.ReservationKey{}}
	openReservations = func(string) (volumes.ReservedLUN, error) { return disk, nil }
	b := newTestNode(t).inCluster()
	b.logOptions = &slog.HandlerOptions{ReplaceAttr: delayNewSessions}
	c := b.start()
	_, err := c.InitCluster(t.Context())
	must(t, err)
	b.exportImage(b.disk())
	n := b.daemon.parts
	v := n.volumes.All()[0]
	stale, err := device.NewReservationKey(fence.ClusterHash(b.daemon.db.InCluster()), 9, 1)
	must(t, err)
	disk.mu.Lock()
	disk.keys["left"] = stale
	disk.mu.Unlock()
	eventually.True(t, "the key of a node that left is gone", func() bool { return disk.keysAt("left")[0] == 0 })

	disk.mu.Lock()
	disk.paths = []string{"b", "c"} // and "a" is gone for good
	disk.mu.Unlock()
	eventually.True(t, "the new path has this node's key", func() bool {
		keys := disk.keysAt("b", "c")
		return keys[0] != 0 && keys[0] == keys[1]
	})
	eventually.True(t, "the volume is mounted again", func() bool { return n.failover.Coordinates(v) })

	must(t, c.Unmap(t.Context(), iqn, 0))
	must(t, c.EjectVolume(t.Context(), "Volume1"))
	disk.mu.Lock()
	defer disk.mu.Unlock()
	if len(disk.keys) > 0 || disk.kind != 0 {
		t.Errorf("the ejected volume's LUN is reserved: %v, type %v", disk.keys, disk.kind)
	}
}

// A node that is not the coordinator registers a new path within the same session, and its I/O
// continues.
func TestFollowerRegisters(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	disk := &reservedDisk{paths: []string{"a"}, keys: map[string]device.ReservationKey{}}
	openReservations = func(string) (volumes.ReservedLUN, error) { return disk, nil }
	b := newTestNode(t).inCluster()
	_, err := b.start().InitCluster(t.Context())
	must(t, err)
	_, err = b.client.AddVolume(t.Context(), api.AddVolume{Device: b.disk(), Format: "xfs"})
	must(t, err)
	n := b.daemon.parts
	v := n.volumes.All()[0]
	pt := b.daemon.parts.failover.Participant(v)
	must(t, pt.HandOverAndWait(t.Context(), "the test has it follow"))
	pt.Stop()
	incarnation := n.membership.Incarnation()
	disk.mu.Lock()
	disk.paths = []string{"a", "b"}
	disk.mu.Unlock()
	b.daemon.parts.failover.CheckKeys(t.Context(), v)
	if keys := disk.keysAt("a", "b"); keys[0] == 0 || keys[0] != keys[1] || n.membership.Incarnation() != incarnation {
		t.Errorf("keys %v, incarnation %d after %d", keys, n.membership.Incarnation(), incarnation)
	}
	must(t, b.withAttachment(func(att *volumes.Attachment) error {
		if reason := att.IO.Status().Reason; reason&volume.Fenced != 0 {
			t.Errorf("the volume waits: %s", reason)
		}
		return nil
	}))
}
