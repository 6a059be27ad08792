package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/internal/clock"
)

// refusalTime is how long a refusal must last. A Lunar node that leaves its cluster refuses all hosts
// for up to 15 s, before it forgets their targets.
const refusalTime = 20 * time.Second

func isDetach(answer error) bool {
	return errors.Is(answer, errNotListed) || errors.Is(answer, errRemoved)
}

// provesDetach reports whether the answers show that Lunar has detached the initiator. A name is never
// attached twice, so its queued writes can then never arrive.
//
// Silence proves nothing, nor does an unknown target: that is also the answer of a node that has left
// the cluster or lost its database. A node that is cut off may refuse a name of which it has not heard
// yet, so a refusal counts only where the name has a session, or if all portals agree.
func (a portalAnswers) provesDetach(sessions []iscsiSession) bool {
	refusals, revoked := 0, false
	for portal, answer := range a {
		if answer == nil {
			return false
		}
		if isDetach(answer) {
			refusals++
			revoked = revoked || hasSession(sessions, portal)
		}
	}
	return revoked || refusals > 0 && refusals == len(a)
}

// awaitProof returns nil if the same portals prove a detach twice, pause apart.
// sessions returns the present ones.
func (l *LUN) awaitProof(ctx context.Context, pause time.Duration, sessions func() []iscsiSession) error {
	var earlier portalAnswers
	for _, wait := range []time.Duration{0, pause} {
		if err := clock.Sleep(ctx, wait); err != nil {
			return fmt.Errorf("%w: %w", ErrNotReady, err)
		}
		answers := l.ask(ctx, l.Portals)
		for portal, answer := range earlier {
			if !isDetach(answer) && isDetach(answers[portal]) {
				answers[portal] = answer
			}
		}
		earlier = answers
		if now := sessions(); slices.ContainsFunc(now, l.isInUse) || !answers.provesDetach(now) {
			return errors.Join(fmt.Errorf("%w: all paths to %s are down, and its I/O waits", ErrNotReady, l.Target),
				answers.failures(l.Portals))
		}
	}
	return nil
}

// queues reports whether the LUN has a device whose I/O waits for a path.
func (l *LUN) queues() bool {
	sessions := l.sessions()
	return !anyLoggedIn(sessions) && (l.multipathMap() != "" || !l.Multipath && len(sessions) > 0)
}

// EndHopelessWait fails the LUN's queued I/O if Lunar has provably shut this machine out. If the I/O has
// to wait on, the result is ErrNotReady. It may run beside another operation, which may be waiting for that I/O.
func (in *Initiator) EndHopelessWait(ctx context.Context, l *LUN) error {
	if !l.queues() || in.hasGivenUp(ctx, l) {
		return nil
	}
	if err := l.awaitProof(ctx, refusalTime, l.sessions); err != nil {
		if l.queues() {
			return err
		}
		return nil
	}
	in.Log.Warn("this node has lost access to a volume; its queued I/O fails", "target", l.Target)
	if m := l.multipathMap(); m != "" {
		return in.runClient(ctx, []string{"multipathd", "disablequeueing", "map", m.mapName()})
	}
	return in.database.with(ctx, func(ctx context.Context) error {
		if slices.ContainsFunc(l.sessions(), l.isInUse) { // a later attachment has logged in meanwhile
			return nil
		}
		return in.iscsiadmInTurn(ctx, l.nodeCommand("--logout"), exitNoObjects)
	})
}

// isInUse reports whether a session with the LUN's target works, or belongs to another attachment.
func (l *LUN) isInUse(s iscsiSession) bool { return s.loggedIn || s.initiator != l.Initiator }

// hasGivenUp reports whether the LUN's map fails its I/O already. No further proof is needed then,
// which Lunar may no longer be able to give.
func (in *Initiator) hasGivenUp(ctx context.Context, l *LUN) bool {
	if !l.Multipath {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, clientLimit)
	defer cancel()
	cmd, err := in.clientCommand(ctx, []string{"multipathd", "show", "maps", "raw", "format", "%w=%Q"})
	if err != nil {
		return false
	}
	out, _ := cmd.Output()
	return slices.Contains(strings.Fields(string(out)), l.wwid()+"=off")
}

// PrepareUnmount makes sure that an unmount cannot wait forever, or else fails with ErrNotReady.
func (in *Initiator) PrepareUnmount(ctx context.Context, l *LUN) error {
	if l.queues() && l.LacksPaths(ctx) {
		in.RestorePaths(ctx, l)
	}
	return in.EndHopelessWait(ctx, l)
}
