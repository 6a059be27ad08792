package size

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
	"lunar/internal/eventually"
)

const (
	extraStallBar = time.Second
	// The status must name an image whose hosts wait for longer than this.
	silentWaitLimit = 5 * time.Second
)

// coordinatorChange makes another node the coordinator. undo runs after the measurement.
type coordinatorChange struct {
	name  string
	begin func(s *site, from, to *lab.ClusterNode) (undo func())
}

var coordinatorChanges = []coordinatorChange{
	{"move", func(s *site, _, to *lab.ClusterNode) func() {
		s.check(s.Move(s.ctx, to))
		return func() {}
	}},
	{"takeover", func(s *site, from, _ *lab.ClusterNode) func() {
		from.Kill()
		// A COMPARE AND WRITE that is sent to the dead process has an unknown outcome, and must fail.
		eventually.True(s.t, "another coordinator", func() bool { return s.coordinator() != from })
		return func() {
			s.check(from.Start(s.ctx))
			s.awaitVolume()
		}
	}},
}

// After a move or a takeover, the new coordinator reads the extent map of a fragmented image. Other images do not wait
// for it, no healthy node is fenced, and the status names the image.
func TestStallBesideFragmentedImage(t *testing.T) {
	s := newSite(t)
	m := stallMeter{site: s, other: &image{path: "other", size: 64 * gib}}
	_, err := s.Nodes[0].API.CreateImage(s.ctx, api.CreateImage{Image: m.other.name(), Size: m.other.size})
	s.check(err)
	s.export(m.other)
	alone := map[string]time.Duration{}
	for _, change := range coordinatorChanges {
		alone[change.name] = m.median(change, nil)
	}
	s.eachSize(0, func(t *testing.T, im *image) {
		s.export(im)
		for _, change := range coordinatorChanges {
			stall := m.median(change, im)
			t.Logf("%s: another image stalled for %v, and for %v without a fragmented image", change.name, stall, alone[change.name])
			bars.AtMost(t, "the stall of another image at a "+change.name, stall, alone[change.name]+extraStallBar)
		}
	})
}

// stallMeter measures how long first writes to a thin image wait. These need the coordinator, unlike overwrites.
type stallMeter struct {
	*site
	other   *image
	written int64 // bytes of other that have had a first write
}

func (m *stallMeter) median(change coordinatorChange, fragmented *image) time.Duration {
	var stalls []time.Duration
	for range labtest.Runs(1) {
		stalls = append(stalls, m.measure(change, fragmented))
	}
	return labtest.Median(stalls).Round(time.Millisecond)
}

// measure returns the longest write around one change. fragmented may be nil.
func (m *stallMeter) measure(change coordinatorChange, fragmented *image) time.Duration {
	// The hosts use the database's leader, which the change spares. An election would add a second or two by chance.
	portal, err := m.Leader(m.ctx)
	m.check(err)
	from, to := m.Others(portal)[0], m.Others(portal)[1]
	if m.coordinator() != from {
		m.check(m.Move(m.ctx, from))
	}
	var waiter *host
	if fragmented != nil {
		waiter = m.connect(portal, fragmented)
		m.check(waiter.awaitExtentMap())
	}
	before := m.incarnations(portal)
	finish := m.startWriter(m.connect(portal, m.other))
	undo := change.begin(m.site, from, to)
	if fragmented != nil {
		m.watchStatus(portal, waiter, fragmented)
	}
	stall := finish()
	for name, now := range m.incarnations(portal) {
		if killed := name == from.Name && change.name == "takeover"; !killed && now != before[name] {
			m.t.Errorf("%s: the healthy node %s was fenced or lost its session", change.name, name)
		}
	}
	undo()
	return stall
}

// startWriter writes until finish is called, and for a little longer. finish returns the longest write.
func (m *stallMeter) startWriter(h *host) (finish func() time.Duration) {
	const pause, lastWrites = 50 * time.Millisecond, 10
	write := func() error {
		m.written += mib
		return h.write(m.written % m.other.size)
	}
	m.check(write())
	ctx, stop := context.WithCancel(m.t.Context())
	done := make(chan error, 1)
	var longest time.Duration
	go func() {
		var err error
		for left := lastWrites; left > 0 && err == nil; time.Sleep(pause) {
			if ctx.Err() != nil {
				left--
			}
			began := time.Now()
			err = write()
			longest = max(longest, time.Since(began))
		}
		done <- err
	}()
	return func() time.Duration {
		stop()
		m.check(<-done)
		return longest
	}
}

// watchStatus waits for the extent map, and requires that the status explains a long wait.
func (m *stallMeter) watchStatus(n *lab.ClusterNode, waiter *host, im *image) {
	named := false
	waited := m.repeatUntilExtentMap(waiter, func() {
		if named {
			return
		}
		status, err := n.API.Status(m.ctx)
		named = err == nil && slices.ContainsFunc(status.Problems, func(p api.Problem) bool {
			return strings.Contains(p.About+" "+p.Text, im.name()) && strings.Contains(p.Text, "extent")
		})
	})
	m.t.Logf("the fragmented image waited for %v; named by the status: %t", waited.Round(time.Millisecond), named)
	if !named && waited > silentWaitLimit {
		m.t.Errorf("no problem in the status said that %s waits for its extent map", im.name())
	}
}

// incarnations returns the number of each node's session with the cluster, or 0 if it has none.
func (s *site) incarnations(asked *lab.ClusterNode) map[string]uint64 {
	s.t.Helper()
	nodes, err := asked.API.Nodes(s.ctx)
	s.check(err)
	out := map[string]uint64{}
	for i := range nodes {
		out[nodes[i].Name] = 0
		if nodes[i].Present {
			out[nodes[i].Name] = nodes[i].Incarnation
		}
	}
	return out
}
