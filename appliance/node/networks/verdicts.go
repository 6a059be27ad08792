package networks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/internal/clock"
	"lunar/netft"
	"lunar/netft/detector"
)

// The time limit of evicting a silent node, the pause between attempts, and that between two checks of
// the verdict during an attempt.
const (
	suspectLimit = 10 * time.Second // covers a leader election of the database
	suspectPause = 100 * time.Millisecond
	recheckPause = 20 * time.Millisecond
)

// verdictHandler holds the state of ActOnVerdicts.
type verdictHandler struct {
	svc   *Service
	heard map[string]bool // peers that were seen alive; only these are evicted
	limit events.RateLimit
	peers peerFilter

	lostPaths map[string]bool // whose loss was recorded
}

// ActOnVerdicts records netft's verdicts as events and evicts lost nodes, until ctx ends.
func (svc *Service) ActOnVerdicts(ctx context.Context) {
	h := verdictHandler{svc: svc, heard: map[string]bool{}, lostPaths: map[string]bool{}}
	for {
		select {
		case v := <-svc.deps.Fabric.verdicts:
			h.handle(ctx, &v)
		case <-ctx.Done():
			return
		}
	}
}

func (h *verdictHandler) handle(ctx context.Context, v *netft.Verdict) {
	svc, text := h.svc, verdictText(v)
	svc.countVerdict(v.Kind)
	e := records.Event{Kind: "network." + strings.ReplaceAll(v.Kind.String(), " ", "-"), Text: text}
	if h.shouldRecord(v) {
		svc.deps.Events.RecordAsync(ctx, e)
	} else {
		svc.deps.Log.Info(text, "event", e.Kind)
	}
	switch v.Kind {
	case detector.NodeAlive, detector.NodeRestarted:
		h.heard[v.Peer] = true
	case detector.NodeLost:
		// A peer that was never heard may be alive behind a firewall.
		if h.heard[v.Peer] {
			delete(h.heard, v.Peer)
			svc.suspectSilent(v.Peer, text) //nolint:contextcheck // the membership owns the task
		}
	}
}

// alwaysRecorded reports whether a kind of verdict is exempt from the rate limit.
func alwaysRecorded(k detector.Kind) bool {
	return k == detector.NodeLost || k == detector.DaemonStalled || k == detector.NodeAlive || k == detector.DaemonAlive
}

// shouldRecord keeps a network that flaps from filling the cluster's log.
func (h *verdictHandler) shouldRecord(v *netft.Verdict) bool {
	return !h.isDetail(v) && h.peers.admit(v) && (h.limit.Allow(v.Time) || alwaysRecorded(v.Kind))
}

// isDetail reports whether a verdict about one path adds nothing to those about its network. It does add something
// if the path is lost while the network's other path works, and when that path is back.
func (h *verdictHandler) isDetail(v *netft.Verdict) bool {
	path := fmt.Sprint(v.Peer, " ", v.Network, " ", v.Family)
	switch v.Kind {
	case detector.PathSuspect:
		return true
	case detector.PathLost:
		works := func(e detector.Evidence) bool { return v.Networks[e.Network] == v.Network && e.State == detector.Up }
		h.lostPaths[path] = slices.ContainsFunc(v.Evidence, works)
		return !h.lostPaths[path]
	case detector.PathUp:
		recorded := h.lostPaths[path]
		delete(h.lostPaths, path)
		return !recorded
	}
	return false
}

func (svc *Service) countVerdict(k detector.Kind) {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	svc.verdicts[k.String()]++
}

// suspectSilent evicts a node whose kernel is silent on all networks. That only starts the
// takeover, which fences the node as usual.
func (svc *Service) suspectSilent(node, reason string) {
	m := svc.deps.Membership.Current()
	if m == nil || !m.Shared {
		return
	}
	present, ok := m.View().Nodes[node]
	if !ok {
		return
	}
	verdict := &silenceVerdict{node: node}
	if !svc.isSilent(verdict) {
		return
	}
	m.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), suspectLimit)
		defer cancel()
		select {
		case <-m.Ready():
		case <-ctx.Done():
			return
		}
		err := evictWhileSilent(ctx, func() bool { return svc.isSilent(verdict) }, func(ctx context.Context) error {
			_, err := m.Elections.Suspect(ctx, node, present.Incarnation, reason)
			return err
		})
		if err != nil {
			svc.deps.Log.Warn("cannot evict an unresponsive node", "node", node, "error", err)
		}
	})
}

// evictWhileSilent calls suspect, and retries while the node stays silent and this node has no
// session. The session may be lost while the database replaces a silent leader; a new one follows
// soon.
func evictWhileSilent(ctx context.Context, silent func() bool, suspect func(context.Context) error) error {
	for silent() {
		err := attemptWhileSilent(ctx, silent, suspect)
		if !errors.Is(err, elections.ErrSessionLost) || clock.Sleep(ctx, suspectPause) != nil {
			return err
		}
	}
	return nil
}

// attemptWhileSilent calls suspect once, and cancels it when the silence ends. Without a quorum the call
// waits for the database, which returns together with the node that it would evict.
func attemptWhileSilent(ctx context.Context, silent func() bool, suspect func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- suspect(ctx) }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(recheckPause):
		}
		if !silent() {
			cancel()
			<-done
			return nil
		}
	}
}

// isSilent reports whether the verdict still justifies an eviction.
func (svc *Service) isSilent(v *silenceVerdict) bool {
	running := svc.deps.Fabric.Running()
	return running != nil && v.holds(running.Paths(), running.FallbackRoutes())
}

// silenceVerdict is netft's verdict that a node is dead, followed until the node is evicted.
type silenceVerdict struct {
	node string
	dead []string // the peers that were dead at any call of holds
}

// holds reports whether the node is still dead, and nothing suggests that this node was the one cut off.
// A fallback route does, since it restores the database without heartbeats. So does the return of any
// dead peer: after an outage of all networks, the others may be only a moment behind it. A node that is
// spared in error loses its session when its lease expires.
func (v *silenceVerdict) holds(paths []netft.PathStats, fallbacks []netft.FallbackRoute) bool {
	silent := false
	for i := range paths {
		p := &paths[i]
		isDead, wasDead := p.Health == detector.Dead, slices.Contains(v.dead, p.Peer)
		if wasDead && !isDead {
			return false
		}
		if isDead && !wasDead {
			v.dead = append(v.dead, p.Peer)
		}
		silent = silent || isDead && p.Peer == v.node
	}
	return silent && len(fallbacks) == 0
}

// verdictText formats a verdict and its evidence for the log.
func verdictText(v *netft.Verdict) string {
	var b strings.Builder
	subject := "node " + v.Peer
	if v.Network != "" {
		subject += " over " + v.Network
	}
	if v.Family != 0 {
		subject += " by " + v.Family.String()
	}
	fmt.Fprintf(&b, "%s: %s", subject, v.Kind)
	switch {
	case v.Reason != "":
		fmt.Fprintf(&b, ": %s", v.Reason)
	case v.Threshold > 0 && isFailure(v.Kind):
		fmt.Fprintf(&b, ": unresponsive for %v, the limit is %v", RoundDuration(v.Silence), v.Threshold)
	}
	if v.Unobserved > 0 {
		fmt.Fprintf(&b, ", plus %v without monitoring", RoundDuration(v.Unobserved))
	}
	fmt.Fprintf(&b, "; timestamped by the %s", v.Method)
	for i := range v.Evidence {
		if i == 0 {
			b.WriteString("; paths: ")
		} else {
			b.WriteString(", ")
		}
		b.WriteString(evidenceText(v, &v.Evidence[i]))
	}
	return b.String()
}

func isFailure(k detector.Kind) bool {
	return slices.Contains([]detector.Kind{
		detector.PathSuspect, detector.PathLost, detector.NetworkDown, detector.NodeLost, detector.DaemonStalled,
	}, k)
}

func evidenceText(v *netft.Verdict, e *detector.Evidence) string {
	name := v.Networks[e.Network]
	if name == "" {
		name = fmt.Sprintf("network %d", e.Network)
	}
	text := fmt.Sprintf("%s %s %s", name, e.Family, e.State)
	switch {
	case e.Down != "":
		return text + " (" + e.Down + ")"
	case e.Seen == 0:
		text += ", never heard"
	default:
		text += fmt.Sprintf(", silent for %v", RoundDuration(e.Silence))
	}
	if e.Heard == 0 {
		text += ", never answered"
	} else if e.Unheard > e.Silence+e.Threshold/2 {
		text += fmt.Sprintf(", no answer for %v", RoundDuration(e.Unheard))
	}
	if e.Gaps > 0 {
		text += fmt.Sprintf(", %d missing", e.Gaps)
	}
	return text
}

// RoundDuration rounds for display: to milliseconds below a second, otherwise to tenths of one.
func RoundDuration(d time.Duration) time.Duration {
	if d < time.Second {
		return d.Round(time.Millisecond)
	}
	return d.Round(100 * time.Millisecond)
}
