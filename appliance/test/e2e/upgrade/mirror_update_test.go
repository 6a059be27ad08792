package upgrade

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/slot"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/fileslots"
	"lunar/appliance/test/load"
	"lunar/internal/clock"
)

// TestConversionByRollingUpdate starts the update with the programs of 0.8, and without any flag. Their order has both
// copies first, and they would wait for ever before the second.
func TestConversionByRollingUpdate(t *testing.T) {
	publisher := fileslots.NewPublisher(t)
	var mu sync.Mutex
	var updated []string
	m := newOldMirror(t, 3, func(m *oldMirror, n *lab.ClusterNode) error {
		chooseBin := func(version string) string {
			if version != fileslots.FirstVersion {
				mu.Lock()
				defer mu.Unlock()
				updated = append(updated, n.Name)
				n.Bin = m.lab.Bin
			}
			return ""
		}
		options := fileslots.Options{Kernel: n.Host, BeforeBoot: chooseBin}
		return fileslots.Start(m.ctx, t, m.lab, n.Lunard, n.Name, options).Write(slot.ImageKey, publisher.PublicKey)
	})
	source := m.Nodes[2]
	m.keepSessions()
	before := m.a.Disks[0].Written()
	m.await(func() error {
		n, err := source.API.Node(m.ctx, m.a.Name)
		if err == nil && len(n.Outages) > 0 {
			return api.NotSpare(n.Name, n.Outages)
		}
		return err
	})
	m.check(source.Script(m.ctx, "update start "+publisher.Bundle(t, "2.0")))

	u, announced := api.ClusterUpdate{State: api.UpdateRunning}, false
	for u.State == api.UpdateRunning {
		m.check(clock.Sleep(m.ctx, time.Second))
		next, err := source.API.ClusterUpdate(m.ctx)
		if err != nil { // it reboots
			continue
		}
		if fmt.Sprint(next) != fmt.Sprint(u) {
			t.Log(time.Now().Format(time.TimeOnly), m.written.Load(), next.Nodes, next.Reason)
		}
		u = next
		mu.Lock()
		announced = announced || len(updated) == 1 && strings.Contains(u.Reason, "each is unavailable")
		mu.Unlock()
	}
	if u.State != api.UpdateFinished || !announced || !slices.Equal(updated, []string{"n1", "n3", "n2"}) {
		t.Fatalf("the update is %+v; announced: %v; rebooted: %v", u, announced, updated)
	}
	m.awaitShortResync(m.a, before)
	m.verifyBothCopies()
}

// keepSessions gives the host a session on each node, as multipath does.
func (m *oldMirror) keepSessions() {
	ctx, cancel := context.WithCancel(m.ctx)
	var running sync.WaitGroup
	m.t.Cleanup(func() { cancel(); running.Wait() })
	for i, n := range m.Nodes {
		isid := uint32(1000 + i)
		running.Go(func() {
			for clock.Sleep(ctx, time.Second) == nil {
				session, err := load.TryLogin(ctx, n.Portal(), lab.ClusterTarget, hostName, isid, 10*time.Second)
				if err != nil {
					continue
				}
				for err == nil && clock.Sleep(ctx, time.Second) == nil {
					_, err = session.Do(make([]byte, 6), nil, 0) // TEST UNIT READY
				}
				session.Close()
			}
		})
	}
}
