package netft

import (
	"cmp"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/internal/bars"
	"lunar/netft/detector"
	"lunar/netft/heartbeat"
)

// A busy machine can keep a live node from sending, and the detector is then right to suspect it. The tests therefore
// record when each sender was stalled. They excuse a verdict only if stalls fall into the silence that led to it, and
// are long enough to have caused it.

// stallLog records when a loop that sends or forwards heartbeats was overdue.
type stallLog struct {
	mu    sync.Mutex    // guards all below
	due   time.Duration // of the loop's next pass; 0 if none is expected
	spans []detector.TimeSpan
}

// jitter is the longest delay that does not count as a stall.
const jitter = 5 * time.Millisecond

func (l *stallLog) add(from, to time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if from != 0 && to-from > jitter {
		l.spans = append(l.spans, detector.TimeSpan{From: from, To: to})
	}
}

// pass records a pass of the loop, and when the next one is due. Only the loop calls it.
func (l *stallLog) pass(now, next time.Duration) {
	l.add(l.due, now)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.due = next
}

// all returns the stalls so far, including one that has not ended.
func (l *stallLog) all() []detector.TimeSpan {
	l.mu.Lock()
	defer l.mu.Unlock()
	spans := slices.Clone(l.spans)
	if now := heartbeat.Now(); l.due != 0 && now > l.due {
		spans = append(spans, detector.TimeSpan{From: l.due, To: now})
	}
	return spans
}

// suspicion is a verdict against a path, a node or a daemon.
type suspicion struct {
	Kind    detector.Kind
	Peer    uint16
	Network string
	Silence detector.TimeSpan // ends with the verdict
}

func (s suspicion) onPath() bool {
	return s.Kind == detector.PathSuspect || s.Kind == detector.PathLost
}

// suspicions returns the node's verdicts against its peers, in order.
func (n *labNode) suspicions() (all []suspicion) {
	n.mu.Lock()
	defer n.mu.Unlock()
	previous := map[detector.Path]detector.Kind{}
	for _, v := range n.verdicts {
		recovering := v.Kind == detector.PathSuspect && previous[v.Path] == detector.PathLost
		previous[v.Path] = v.Kind
		if recovering {
			continue // a lost path is suspect during its hold-down time
		}
		if v.Incarnation == 0 && v.Silence >= n.profile.Threshold() {
			continue // the test had not yet introduced this node to the peer
		}
		silence := detector.TimeSpan{From: v.At - v.Silence - v.Unobserved, To: v.At}
		s := suspicion{Kind: v.Kind, Peer: v.Path.Peer, Network: v.Network, Silence: silence}
		if s.onPath() || s.Kind == detector.NodeLost || s.Kind == detector.DaemonStalled {
			all = append(all, s)
		}
	}
	return all
}

// stallEvidence holds the stalls that bear on one observer's verdicts against one sender.
type stallEvidence struct {
	profile          detector.Profile
	sender, observer []detector.TimeSpan
}

// explains reports whether the stalls can have caused the verdict.
func (e stallEvidence) explains(s suspicion) bool {
	threshold := e.profile.Threshold()
	if s.Kind == detector.PathSuspect {
		threshold = e.profile.SuspectAfter()
	}
	stalls := slices.Clone(e.sender)
	if s.onPath() {
		// A path also needs answers to the observer's beats. The detector must discount the observer's own stalls,
		// except for the first half interval of each.
		for _, own := range e.observer {
			own.To = min(own.To, own.From+e.profile.Interval/2)
			stalls = append(stalls, own)
		}
	}
	// One interval of silence is normal. A third of the rest is allowed for delays that the logs cannot resolve.
	return overlap(stalls, s.Silence) >= (threshold-e.profile.Interval)*2/3
}

// overlap returns how much of the window the spans cover. It sorts them.
func overlap(spans []detector.TimeSpan, window detector.TimeSpan) (sum time.Duration) {
	slices.SortFunc(spans, func(a, b detector.TimeSpan) int { return cmp.Compare(a.From, b.From) })
	for _, s := range spans {
		if from, to := max(s.From, window.From), min(s.To, window.To); from < to {
			sum += to - from
			window.From = to
		}
	}
	return sum
}

// reject fails the test for a verdict against a healthy peer. A verdict that stalls explain only misses a bar.
func (e stallEvidence) reject(t *testing.T, s suspicion) {
	t.Helper()
	if e.explains(s) {
		bars.Missed(t, "a stall caused a verdict against a healthy peer: %+v", s)
		return
	}
	t.Errorf("a verdict against a healthy peer: %+v; the peer was stalled for %v of that silence",
		s, overlap(e.sender, s.Silence))
}

// rejectOnNodes rejects the verdicts against nodes and daemons, and returns their number.
func (e stallEvidence) rejectOnNodes(t *testing.T, all []suspicion) (count int) {
	t.Helper()
	for _, s := range all {
		if !s.onPath() {
			e.reject(t, s)
			count++
		}
	}
	return count
}

func TestOnlyALongOverlappingStallExplainsAVerdict(t *testing.T) {
	type spans = []detector.TimeSpan
	ms := func(from, to int) detector.TimeSpan {
		return detector.TimeSpan{From: time.Duration(from) * time.Millisecond, To: time.Duration(to) * time.Millisecond}
	}
	for name, c := range map[string]struct {
		sender, observer spans
		node, path       bool
	}{
		"no stall":         {},
		"one late tick":    {sender: spans{ms(1100, 1160)}},
		"before and after": {sender: spans{ms(1, 1010), ms(1490, 3000)}},
		"recorded twice":   {sender: spans{ms(1100, 1300), ms(1100, 1300)}, path: true},
		"long":             {sender: spans{ms(1100, 2000)}, node: true, path: true},
		"two in a row":     {sender: spans{ms(1300, 1500), ms(1090, 1290)}, node: true, path: true},
		"stopped observer": {observer: spans{ms(1000, 1500)}},
		"slow observer":    {observer: spans{ms(1000, 1050), ms(1060, 1110), ms(1120, 1170)}, path: true},
	} {
		e := stallEvidence{profile: detector.Fast(), sender: c.sender, observer: c.observer}
		node := e.explains(suspicion{Kind: detector.NodeLost, Silence: ms(1000, 1500)})
		path := e.explains(suspicion{Kind: detector.PathSuspect, Silence: ms(1000, 1500)})
		if node != c.node || path != c.path {
			t.Errorf("%s: explains a lost node: %v, a suspect path: %v", name, node, path)
		}
	}
}
