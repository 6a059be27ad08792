package iscsi

import (
	"cmp"
	"errors"
	"time"

	"lunar/iscsi/pdu"
)

// RefusedLogin describes a refused login. The names come from the initiator and are untrusted.
type RefusedLogin struct {
	Initiator, Target string // empty if the login failed before they were known
	Remote            string // host:port
	Status            pdu.LoginStatus
	Reason            string
	Auth              AuthFailure // set for the failures of an authentication that a setting can cure
}

// AuthFailure says why an initiator has failed to authenticate.
type AuthFailure int

// The values of AuthFailure. 0 stands for any other refusal.
const (
	AuthUnwanted    AuthFailure = iota + 1 // the initiator requires authentication, and the target has no credentials
	AuthNoMutual                           // the initiator requires mutual CHAP, and the target has no secret for it
	AuthAlgorithm                          // they have no CHAP algorithm in common
	AuthCredentials                        // the initiator's CHAP credentials are missing or wrong
)

// ReplacedSession is a session that ended because its initiator logged in again.
type ReplacedSession struct {
	Initiator, Target string
	Old, New          string // host:port
}

// EndedSession describes a session whose connection is being closed.
type EndedSession struct {
	SessionInfo
	Heard time.Time // when the initiator logged out or hung up, or else about when it last sent data
	// Orderly means that the initiator has logged out, or that the server's caller has dropped the session or removed
	// its target. It is false for the sessions that Server.Close ends, since their initiators are expected to return.
	Orderly bool
}

// Notices are callbacks for session events that operators should know of. They run on a lane's thread
// and must not block. Each may be nil.
type Notices struct {
	Refused  func(RefusedLogin)
	Replaced func(ReplacedSession)
	Ended    func(EndedSession)
}

func (n *Notices) notifyRefused(c *conn, status pdu.LoginStatus) {
	if n.Refused == nil {
		return
	}
	r := RefusedLogin{Remote: c.remote, Status: status}
	if l := c.loginProgress.login; l != nil {
		r.Initiator, r.Target = l.initiator, l.target
		r.Auth = cmp.Or(l.auth, l.chap.failure)
		if l.reason != nil {
			r.Reason = l.reason.Error()
		}
	}
	n.Refused(r)
}

func (n *Notices) notifyReplaced(old *session, by *conn) {
	if n.Replaced != nil {
		n.Replaced(ReplacedSession{Initiator: old.key.initiator, Target: old.key.target, Old: old.conn.remote, New: by.remote})
	}
}

func (n *Notices) notifyEnded(c *conn, reason error) {
	if n.Ended == nil || c.session == nil {
		return
	}
	e := EndedSession{SessionInfo: c.session.info(), Heard: c.receivedAt}
	if c.loggedOut.Load() || errors.Is(reason, errPeerClosed) {
		e.Heard = time.Now()
	}
	select {
	case <-c.reactor.server.stop:
	default:
		e.Orderly = c.loggedOut.Load() || c.session.logoutRequested.Load() || errors.Is(reason, errDropped)
	}
	n.Ended(e)
}
