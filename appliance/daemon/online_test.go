package daemon

import (
	"context"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

// volumeWatcher collects the states that FollowVolume reports.
type volumeWatcher struct {
	mu    sync.Mutex // guards lines
	lines []api.VolumeLine
	ended chan error
}

func follow(t *testing.T, c *api.Client, volume string) *volumeWatcher {
	t.Helper()
	f := &volumeWatcher{ended: make(chan error, 1)}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		f.ended <- c.FollowVolume(ctx, volume, func(l api.VolumeLine) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.lines = append(f.lines, l)
			return nil
		})
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return f
}

func (f *volumeWatcher) last() api.VolumeLine {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.lines) == 0 {
		return api.VolumeLine{}
	}
	return f.lines[len(f.lines)-1]
}

func TestOffLine(t *testing.T) {
	b := newTestNode(t)
	dev := b.disk()
	ctx, c := t.Context(), b.start()
	b.exportImage(dev)
	must(t, qemuIO(t, b.portal(), "", "write -P 3 0 1M", "flush"))

	f := follow(t, c, "Volume1")
	eventually.True(t, "the line tells the coordinator", func() bool {
		l := f.last()
		return l.State == api.Direct && l.Coordinator == "n1" && l.Epoch > 0
	})
	awaitLogout(t, c)
	must(t, c.OfflineVolume(ctx, "Volume1", false))
	must(t, c.OfflineVolume(ctx, "Volume1", false)) // idempotent
	must(t, <-f.ended)
	if end := f.last().End; !strings.Contains(end, "lunarctl volume online Volume1") {
		t.Errorf("the last line says %q", end)
	}
	must(t, exec.Command("xfs_repair", "-n", dev).Run()) // needs the device to be unused
	if err := qemuIO(t, b.portal(), "", "read 0 4k"); err == nil {
		t.Error("the LUN is still served")
	}
	status := b.daemon.describe()
	if !strings.Contains(status, "Serving 0 volumes, 1 target, 1 LUN on") ||
		!strings.Contains(status, "taken offline: Volume1") {
		t.Errorf("status %q", status)
	}

	c = b.restart() // the setting survives
	v, err := c.Volume(ctx, "Volume1")
	must(t, err)
	if v.State != api.StateAbsent || !strings.Contains(v.Reason, "taken off line") {
		t.Fatalf("after a restart it is %s, %s", v.State, v.Reason)
	}
	_, err = c.OnlineVolume(ctx, "Volume1")
	must(t, err)
	must(t, qemuIO(t, b.portal(), "", "read -P 3 0 1M"))
	if status := b.daemon.describe(); !strings.Contains(status, "Serving 1 volume,") || !strings.Contains(status, "coordinates Volume1") {
		t.Errorf("status %q", status)
	}
}

func TestOffLineRefused(t *testing.T) {
	dev := disk(t)
	p := newProcess(t)
	p.start(nil, nil)
	c := p.client()
	defer c.Close()
	ctx := t.Context()
	(&testNode{t: t, client: c}).exportImage(dev)
	p.initiator("write -P 1 0 4k\n")
	eventually.True(t, "the initiator is logged in", func() bool {
		s, err := c.Sessions(ctx)
		return err == nil && len(s.Sessions) == 1 && s.Sessions[0].Target == iqn
	})
	apitest.WantRefusal(t, c.OfflineVolume(ctx, "Volume1", false), api.Refused, "is logged in to target "+iqn, "--force")
	_, err := c.OnlineVolume(ctx, "Volume1") // it is online
	must(t, err)
	must(t, c.OfflineVolume(ctx, "Volume1", true))
	apitest.WantRefusal(t, c.OfflineVolume(ctx, "None", true), api.NotFound, "None")
	_, err = c.OnlineVolume(ctx, "None")
	apitest.WantRefusal(t, err, api.NotFound, "None")
}

// FollowVolume reports a rename and an eject, and does not delay the daemon's stop.
func TestFollowEnds(t *testing.T) {
	b := newTestNode(t)
	dev := b.disk()
	ctx, c := t.Context(), b.start()
	_, err := c.AddVolume(ctx, api.AddVolume{Device: dev, Format: "xfs"})
	must(t, err)
	f := follow(t, c, "Volume1")
	eventually.True(t, "a first line", func() bool { return f.last().Volume != "" })
	must(t, c.RenameVolume(ctx, "Volume1", "Fast"))
	must(t, <-f.ended)
	if end := f.last().End; end != "it is volume Fast now" {
		t.Errorf("the last line says %q", end)
	}
	f = follow(t, c, "Fast")
	eventually.True(t, "a first line", func() bool { return f.last().Volume != "" })
	began := time.Now()
	c = b.restart()
	if err := <-f.ended; api.CodeOf(err) != api.Unreachable {
		t.Errorf("the follower of a daemon that stopped ends with %v", err)
	}
	t.Logf("restarted within %v", time.Since(began))
	f = follow(t, c, "Fast")
	eventually.True(t, "a first line", func() bool { return f.last().Volume != "" })
	must(t, c.EjectVolume(ctx, "Fast"))
	must(t, <-f.ended)
	if end := f.last().End; end != "it was ejected" {
		t.Errorf("the last line says %q", end)
	}
}

// A term that the node wins while the volume goes offline must not block later elections.
func TestTermWonWhileGoingOffline(t *testing.T) {
	b := newTestNode(t)
	dev := b.disk()
	ctx, c := t.Context(), b.start()
	added, err := c.AddVolume(ctx, api.AddVolume{Device: dev, Format: "xfs"})
	must(t, err)
	v, m := b.daemon.parts.volumes.All()[0], b.daemon.parts.membership.Current()
	_, release := v.Borrow() // delays the last step of going offline
	release = sync.OnceFunc(release)
	defer release()
	offline := make(chan error, 1)
	go func() { offline <- c.OfflineVolume(ctx, "Volume1", false) }()
	eventually.True(t, "the node is elected again", func() bool {
		now := m.View().Assignments[v.ID]
		if now.Coordinator == nil {
			m.Session.SetPath(v.ID, true)
		}
		return now.Epoch > added.Epoch
	})
	release()
	must(t, <-offline)
	_, err = c.OnlineVolume(ctx, "Volume1")
	must(t, err)
}

func TestRefusedEjectKeepsTheAttachment(t *testing.T) {
	b := newTestNode(t)
	dev := b.disk()
	ctx, c := t.Context(), b.start()
	_, err := c.AddVolume(ctx, api.AddVolume{Device: dev, Format: "xfs"})
	must(t, err)
	_, err = c.CreateImage(ctx, api.CreateImage{Image: "Volume1/open.img", Size: 1 << 20})
	must(t, err)
	v := b.daemon.parts.volumes.All()[0]
	before, release := v.Borrow()
	release()
	image, err := before.IO.OpenImage(ctx, "open.img")
	must(t, err)
	apitest.WantRefusal(t, c.EjectVolume(ctx, "Volume1"), api.Busy, "images are open")
	after, release := v.Borrow()
	release()
	must(t, image.Close(ctx))
	if after != before {
		t.Fatal("the volume was attached a second time")
	}
	must(t, c.EjectVolume(ctx, "Volume1"))
}
