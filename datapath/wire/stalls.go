package wire

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// ExchangeStalls belongs to a link, and not to a turn. The next turn waits for the calls of the previous turn, which
// may be stalled on the disk themselves. The node would be silent meanwhile, and all writes to its images would wait.

var _ protocol.RemoteExchanger = (*Client)(nil)

// stallAwaiter is a Backend whose term begins by waiting for each member's report.
// Until 0.10: nodes of release 0.8 send none.
type stallAwaiter interface {
	ExpectNoStalls(node protocol.NodeID)
}

// ExchangeStalls implements protocol.StallExchanger.
func (c *Client) ExchangeStalls(
	ctx context.Context, node protocol.NodeID, r protocol.StallReport,
) (none protocol.StallNotice, err error) {
	const operation = "report stalled writes"
	if node != c.opts.Node {
		return none, fmt.Errorf("%s: node %s through the client of %s: %w", operation, node, c.opts.Node, unix.EPERM)
	}
	l, err := c.awaitLink(ctx, operation)
	if err != nil {
		return none, err
	}
	in, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)() //nolint:contextcheck // the call ends with the Client too
	reply, err := l.api.ExchangeStalls(in, &wirepb.StallReport{
		Volume: c.opts.Volume, Epoch: r.Epoch, Incarnation: c.opts.Incarnation, Link: l.id,
		Number: r.Number, Stalls: stallsOut(r.Stalls), Known: r.Known,
	})
	if err != nil {
		return none, c.errs.fromCall(ctx, operation, err)
	}
	return noticeIn(reply)
}

// LastHeard implements protocol.RemoteExchanger. A link that has heard nothing yet may have replaced one that was
// silent for as long as a link can be.
func (c *Client) LastHeard() time.Time {
	if l := c.link.Load(); l != nil {
		if at := l.lastHeard.Load(); at != nil {
			return at.last
		}
	}
	return time.Now().Add(-c.opts.Timing.silenceLimit(true))
}

// HeardEarlier implements protocol.RemoteExchanger.
func (c *Client) HeardEarlier() time.Time {
	if l := c.link.Load(); l != nil {
		if at := l.lastHeard.Load(); at != nil {
			return at.with(time.Now(), c.opts.Timing).beforeBurst
		}
	}
	return c.LastHeard()
}

// awaitLink returns the link of the latest turn. Only the first turn must have been welcomed.
func (c *Client) awaitLink(ctx context.Context, operation string) (*link, error) {
	c.mu.Lock()
	welcomed := c.session != 0
	c.mu.Unlock()
	if !welcomed {
		if _, err := c.awaitConn(ctx, operation); err != nil {
			return nil, err
		}
	}
	return c.link.Load(), nil
}

// ExchangeStalls implements the service.
func (sv *Server) ExchangeStalls(ctx context.Context, m *wirepb.StallReport) (*wirepb.StallNotice, error) {
	s, l, err := sv.reporterOf(ctx, m)
	if err != nil {
		return nil, err
	}
	c, ok := s.coord.(protocol.StallExchanger)
	if !ok {
		return nil, unix.EOPNOTSUPP
	}
	stalls, err := stallsIn(m.GetStalls())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", unix.EINVAL, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)() //nolint:contextcheck // the call ends with its link too
	report := protocol.StallReport{Epoch: m.GetEpoch(), Number: m.GetNumber(), Stalls: stalls, Known: m.GetKnown()}
	notice, err := c.ExchangeStalls(ctx, s.key.node, report)
	if err != nil {
		return nil, err
	}
	return noticeOut(notice), nil
}

// reporterOf returns the session and the link of a report. It refuses all but the process that has said Hello last.
func (sv *Server) reporterOf(ctx context.Context, m *wirepb.StallReport) (*nodeSession, *serverLink, error) {
	node, err := peerNode(ctx)
	if err != nil {
		return nil, nil, err
	}
	sv.mu.Lock()
	s := sv.sessions[sessionKey{m.GetVolume(), m.GetEpoch(), node}]
	l := sv.links[m.GetLink()]
	sv.mu.Unlock()
	if s == nil || l == nil || l.node != node {
		return nil, nil, errNoTurn
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.incarnation == 0 || s.incarnation != m.GetIncarnation() {
		return nil, nil, errNoTurn
	}
	return s, l, nil
}

func stallsOut(stalls protocol.Stalls) (out []*wirepb.ImageStalls) {
	for id, ranges := range stalls {
		m := &wirepb.ImageStalls{Image: uint64(id)}
		for _, r := range ranges {
			m.Ranges = append(m.Ranges, rangeOut(r))
		}
		out = append(out, m)
	}
	return out
}

func stallsIn(all []*wirepb.ImageStalls) (protocol.Stalls, error) {
	stalls := protocol.Stalls{}
	for _, image := range all {
		ranges := make([]layout.Range, len(image.GetRanges()))
		for i, m := range image.GetRanges() {
			r, err := rangeIn(m)
			if err != nil {
				return nil, err
			}
			ranges[i] = r.Intersect(protocol.Everywhere)
		}
		stalls.Add(protocol.ImageID(image.GetImage()), ranges...)
	}
	return stalls, nil
}

func noticeOut(n protocol.StallNotice) *wirepb.StallNotice {
	m := &wirepb.StallNotice{Version: n.Version, Stalls: stallsOut(n.Stalls), AllUnknown: n.AllUnknown}
	for _, id := range n.Unknown {
		m.Unknown = append(m.Unknown, uint64(id))
	}
	slices.Sort(m.Unknown)
	m.Unknown = slices.Compact(m.Unknown) // many nodes may be silent
	return m
}

func noticeIn(m *wirepb.StallNotice) (protocol.StallNotice, error) {
	stalls, err := stallsIn(m.GetStalls())
	if err != nil {
		return protocol.StallNotice{}, err
	}
	n := protocol.StallNotice{Version: m.GetVersion(), Stalls: stalls, AllUnknown: m.GetAllUnknown()}
	for _, id := range m.GetUnknown() {
		n.Unknown = append(n.Unknown, protocol.ImageID(id))
	}
	return n, nil
}
