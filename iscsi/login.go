package iscsi

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"strconv"
	"strings"

	"lunar/iscsi/pdu"
)

// exportLookup finds a target by name for a login.
type exportLookup interface {
	export(name string) *Export
}

// loginExchange is the target's side of a login phase, RFC 7143 §6.3. It turns the keys of each
// request into those of the response and does no I/O.
type loginExchange struct {
	exports exportLookup
	options *Options
	group   uint16
	remote  string // host:port
	random  func([]byte)
	removed *removedTargets

	begun     bool
	stage     pdu.Stage
	declared  bool // MaxRecvDataSegmentLength was sent
	initiator string
	target    string
	discovery bool
	exported  *Export
	creds     *Credentials // nil if CHAP is not required
	method    string       // the chosen AuthMethod
	auth      AuthFailure  // of a refusal
	chap      chapExchange
	neg       *keyNegotiation
	out       []byte
	reason    error // of a refusal, for the log
}

// loginStep holds the stages, keys and status of a Login Request or Response.
type loginStep struct {
	transit       bool
	current, next pdu.Stage
	pairs         []pdu.Pair // of a request
	text          []byte     // of a response
	status        pdu.LoginStatus
}

func newLogin(d exportLookup, o *Options, group uint16) *loginExchange {
	return &loginExchange{
		exports: d, options: o, group: group, neg: newNegotiation(o), removed: &removedTargets{},
		random: func(p []byte) { _, _ = rand.Read(p) },
	}
}

// identityKeys are the keys of the first request that identify the session, RFC 7143 §13.
var identityKeys = map[string]bool{
	"InitiatorName": true, "TargetName": true, "SessionType": true, "TargetAddress": true,
}

// step answers one request. After a status that is not LoginSuccess, or the transit to the full
// feature phase, the login is over.
func (l *loginExchange) step(req loginStep) loginStep {
	l.out = nil
	if status := l.handleRequest(req); status != pdu.LoginSuccess {
		return loginStep{current: req.current, next: req.next, status: status}
	}
	l.out = append(l.out, l.neg.out...)
	l.neg.out = nil
	if len(l.out) > pdu.DefaultMaxData {
		l.reason = fmt.Errorf("%w: too many keys", errProtocol)
		return loginStep{current: req.current, next: req.next, status: pdu.LoginInitiatorError}
	}
	reply := loginStep{current: req.current, text: l.out, transit: req.transit && l.mayTransit()}
	if reply.transit {
		reply.next, l.stage = req.next, req.next
	}
	return reply
}

func (l *loginExchange) handleRequest(req loginStep) pdu.LoginStatus {
	if !l.begun {
		if status := l.begin(req); status != pdu.LoginSuccess {
			return status
		}
	}
	if req.current != l.stage || req.transit && !validTransit(req.current, req.next) {
		l.reason = fmt.Errorf("%w: stage %d to %d, expected %d", errProtocol, req.current, req.next, l.stage)
		return pdu.LoginInitiatorError
	}
	if req.current == pdu.StageSecurity {
		return l.securityStage(req)
	}
	return l.operationalStage(req.pairs)
}

func validTransit(from, to pdu.Stage) bool {
	return to > from && (to == pdu.StageOperational || to == pdu.StageFull)
}

// mayTransit reports whether the current stage may end.
func (l *loginExchange) mayTransit() bool {
	return l.stage != pdu.StageSecurity || l.creds == nil || l.chap.state == chapDone
}

// begin reads the initiator, the target and the session type from the first request.
func (l *loginExchange) begin(req loginStep) pdu.LoginStatus {
	l.begun = true
	l.stage = req.current
	named := map[string]string{}
	for _, p := range req.pairs {
		if identityKeys[p.Key] {
			if _, twice := named[p.Key]; twice {
				return l.refuse(pdu.LoginInitiatorError, "key %s twice", p.Key)
			}
			named[p.Key] = p.Value
		}
	}
	l.initiator = strings.ToLower(named["InitiatorName"])
	if l.initiator == "" {
		return l.refuse(pdu.LoginMissingParameter, "no InitiatorName")
	}
	if err := ValidName(l.initiator); err != nil {
		return l.refuse(pdu.LoginInitiatorError, "InitiatorName: %v", err)
	}
	if status := l.chooseTarget(named); status != pdu.LoginSuccess {
		return status
	}
	if l.stage != pdu.StageSecurity && l.creds != nil {
		l.auth = AuthCredentials
		return l.refuse(pdu.LoginAuthFailure, "CHAP is required and the security stage was skipped")
	}
	return pdu.LoginSuccess
}

func (l *loginExchange) chooseTarget(named map[string]string) pdu.LoginStatus {
	switch named["SessionType"] {
	case "Discovery":
		l.discovery, l.neg.discovery = true, true
		l.creds = l.options.DiscoveryCHAP
		return pdu.LoginSuccess
	case "", "Normal":
	default:
		return l.refuse(pdu.LoginSessionType, "SessionType %.32q", named["SessionType"])
	}
	l.target = strings.ToLower(named["TargetName"])
	if l.target == "" {
		return l.refuse(pdu.LoginMissingParameter, "no TargetName")
	}
	if l.exported = l.exports.export(l.target); l.exported == nil {
		if l.removed.has(l.target) {
			return l.refuse(pdu.LoginTargetRemoved, "the target was removed")
		}
		return l.refuse(pdu.LoginNotFound, "no such target")
	}
	if !l.exported.allowsFrom(l.initiator, l.remote) {
		return l.refuse(pdu.LoginForbidden, "the initiator is not on the target's list")
	}
	l.creds = l.exported.credentials(l.initiator)
	l.addKey("TargetPortalGroupTag", strconv.Itoa(int(l.group)))
	if l.exported.Alias != "" {
		l.addKey("TargetAlias", l.exported.Alias)
	}
	return pdu.LoginSuccess
}

func (l *loginExchange) addKey(key, value string) { l.out = pdu.AppendPair(l.out, key, value) }

func (l *loginExchange) refuse(status pdu.LoginStatus, format string, args ...any) pdu.LoginStatus {
	l.reason = fmt.Errorf("iscsi: login refused: "+format, args...)
	return status
}

// securityStage handles a request of the security stage, §12.
func (l *loginExchange) securityStage(req loginStep) pdu.LoginStatus {
	keys := map[string]string{}
	for _, p := range req.pairs {
		switch {
		case identityKeys[p.Key]:
		case p.Key == "AuthMethod":
			if status := l.chooseMethod(p.Value); status != pdu.LoginSuccess {
				return status
			}
		case strings.HasPrefix(p.Key, "CHAP_"):
			if _, twice := keys[p.Key]; twice {
				return l.refuse(pdu.LoginInitiatorError, "key %s twice", p.Key)
			}
			keys[p.Key] = p.Value
		case !l.neg.handleKey(p):
			return l.refuse(pdu.LoginInitiatorError, "key %s twice", p.Key)
		}
	}
	if status := l.authenticate(keys); status != pdu.LoginSuccess {
		return status
	}
	if req.transit && l.creds != nil && l.method == "" {
		l.auth = AuthCredentials
		return l.refuse(pdu.LoginAuthFailure, "CHAP is required")
	}
	return pdu.LoginSuccess
}

// chooseMethod selects CHAP if credentials are configured, and None otherwise.
func (l *loginExchange) chooseMethod(list string) pdu.LoginStatus {
	want := pdu.None
	if l.creds != nil {
		want = "CHAP"
	}
	if l.method != "" {
		return l.refuse(pdu.LoginInitiatorError, "AuthMethod twice")
	}
	if answer, _ := choiceRule(want)(nil, list); answer != want {
		l.auth = AuthUnwanted
		if l.creds != nil {
			l.auth = AuthCredentials
		}
		return l.refuse(pdu.LoginAuthFailure, "AuthMethod %s is required, offered is %.64q", want, list)
	}
	l.method = want
	l.chap = chapExchange{creds: l.creds, random: l.random}
	l.addKey("AuthMethod", want)
	return pdu.LoginSuccess
}

func (l *loginExchange) authenticate(keys map[string]string) pdu.LoginStatus {
	if l.method != "CHAP" {
		if len(keys) > 0 {
			return l.refuse(pdu.LoginAuthFailure, "CHAP keys without AuthMethod=CHAP")
		}
		return pdu.LoginSuccess
	}
	if l.chap.state == chapDone && len(keys) == 0 {
		return pdu.LoginSuccess
	}
	pairs, err := l.chap.step(keys)
	if err != nil {
		l.reason = err
		return pdu.LoginAuthFailure
	}
	for _, p := range pairs {
		l.addKey(p.Key, p.Value)
	}
	return pdu.LoginSuccess
}

// operationalStage handles a request of the operational stage and declares the target's own limit
// once.
func (l *loginExchange) operationalStage(pairs []pdu.Pair) pdu.LoginStatus {
	for _, p := range pairs {
		if !identityKeys[p.Key] && !l.neg.handleKey(p) {
			return l.refuse(pdu.LoginInitiatorError, "key %s twice", p.Key)
		}
	}
	if !l.declared {
		l.declared = true
		l.addKey("MaxRecvDataSegmentLength", strconv.Itoa(l.options.MaxRecvData))
	}
	return pdu.LoginSuccess
}

// LogValue implements slog.LogValuer.
func (l *loginExchange) LogValue() slog.Value {
	if l == nil {
		return slog.Value{}
	}
	return slog.GroupValue(slog.String("initiator", l.initiator), slog.String("target", l.target),
		slog.Bool("discovery", l.discovery), slog.Any("reason", l.reason))
}
