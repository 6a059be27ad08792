package iscsi

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// sessionKey identifies an I_T nexus. Session reinstatement compares it, RFC 7143 §6.3.5.
type sessionKey struct {
	initiator string
	isid      [6]byte
	target    string
	group     uint16
}

// session is a logged-in iSCSI session. Once it is in the sessionTable its fields are constant,
// except logoutRequested, and nexus, which belongs to its lane.
type session struct {
	key                      sessionKey
	tsih                     uint16
	discovery                bool
	alias                    string // the initiator's
	headerDigest, dataDigest bool
	export                   *Export // nil in a discovery session
	nexus                    *scsi.Nexus
	creds                    *Credentials // of the login; nil without CHAP
	conn                     *conn
	since                    time.Time
	logoutRequested          atomic.Bool // set by RemoveTarget
}

// sessionTable indexes the sessions by TSIH and by nexus.
type sessionTable struct {
	mu     sync.Mutex // guards all fields
	byTSIH map[uint16]*session
	byKey  map[sessionKey]*session
	last   uint16
	closed bool
}

func newSessionTable() *sessionTable {
	return &sessionTable{byTSIH: map[uint16]*session{}, byKey: map[sessionKey]*session{}}
}

// claim adds s, or returns the session of the same nexus that has to end first. tsih is the handle
// to keep, or 0 for a new one. It fails if the table is closed or out of handles.
func (r *sessionTable) claim(s *session, tsih uint16) (old *session, status pdu.LoginStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return nil, pdu.LoginUnavailable
	}
	if !s.discovery {
		if old = r.byKey[s.key]; old != nil {
			return old, pdu.LoginSuccess
		}
	}
	if s.tsih = tsih; tsih == 0 || r.byTSIH[tsih] != nil {
		s.tsih = r.freeTSIH()
	}
	if s.tsih == 0 {
		return nil, pdu.LoginOutOfResources
	}
	r.byTSIH[s.tsih] = s
	if !s.discovery {
		r.byKey[s.key] = s
	}
	return nil, pdu.LoginSuccess
}

// freeTSIH returns the next unused handle in round-robin order, or 0 if all are in use.
func (r *sessionTable) freeTSIH() uint16 {
	for range 1<<16 - 1 {
		if r.last++; r.last == 0 {
			r.last = 1
		}
		if r.byTSIH[r.last] == nil {
			return r.last
		}
	}
	return 0
}

func (r *sessionTable) release(s *session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byTSIH[s.tsih] == s {
		delete(r.byTSIH, s.tsih)
	}
	if r.byKey[s.key] == s {
		delete(r.byKey, s.key)
	}
}

func (r *sessionTable) get(tsih uint16) *session {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byTSIH[tsih]
}

// list returns the sessions of one target, or all if target is empty, sorted by TSIH.
func (r *sessionTable) list(target string) []*session {
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []*session
	for _, s := range r.byTSIH {
		if target == "" || s.key.target == target {
			all = append(all, s)
		}
	}
	slices.SortFunc(all, func(a, b *session) int { return cmp.Compare(a.tsih, b.tsih) })
	return all
}

func (r *sessionTable) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
}

// portName returns the initiator port's name, RFC 7143 §4.2.7.1 and SAM-5: name,i,0xISID.
func (k *sessionKey) portName() string {
	return fmt.Sprintf("%s,i,0x%012x", k.initiator, k.isid[:])
}
