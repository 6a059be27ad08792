package export

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/iscsi"
	"lunar/iscsi/pdu"
)

// TwinReplacements is how many replaced sessions within duplicateWindow indicate that two hosts
// share an initiator name.
const TwinReplacements = 4

// Any host on the network can attempt a login, so the events are bounded: per loginWindow, one for
// each cause and maxLoginEvents in all.
const (
	loginWindow          = 10 * time.Minute
	maxLoginEvents       = 20
	duplicateWindow      = 30 * time.Second
	maxTrackedInitiators = 1024 // whose replaced sessions are counted
)

// loginReporter records events for refused logins, and for hosts that share an initiator name and
// keep replacing each other's session.
type loginReporter struct {
	record func(records.Event) // does not block
	now    func() time.Time

	mu           sync.Mutex           // guards what follows
	reported     map[string]time.Time // when each cause was last reported
	replacements map[string][]time.Time
}

// LoginNotices returns the callbacks by which the iSCSI server's logins become events.
func LoginNotices(log *slog.Logger, record func(context.Context, records.Event)) iscsi.Notices {
	l := &loginReporter{now: time.Now, record: func(e records.Event) {
		if e.Kind == "login.twins" {
			log.Warn(e.Text)
		}
		record(context.Background(), e)
	}}
	return iscsi.Notices{Refused: l.refused, Replaced: l.replaced}
}

// shouldReport reports whether the limits allow an event for cause, and if so counts it. The caller
// holds mu.
func (l *loginReporter) shouldReport(cause string, now time.Time) bool {
	for c, at := range l.reported {
		if now.Sub(at) >= loginWindow {
			delete(l.reported, c)
		}
	}
	if _, known := l.reported[cause]; known || len(l.reported) >= maxLoginEvents {
		return false
	}
	if l.reported == nil {
		l.reported = map[string]time.Time{}
	}
	l.reported[cause] = now
	return true
}

func (l *loginReporter) refused(r iscsi.RefusedLogin) {
	if r.Initiator == "" { // a port scan, or an aborted login
		return
	}
	l.mu.Lock()
	fresh := l.shouldReport(fmt.Sprint(r.Initiator, " ", r.Target, " ", r.Status, authAdvice(&r)), l.now())
	l.mu.Unlock()
	if !fresh {
		return
	}
	who, advice, unlisted := quotedName(r.Initiator), "", ""
	switch r.Status {
	case pdu.LoginForbidden:
		advice = fmt.Sprintf("; to allow access: lunarctl target allow %s %s",
			terminal.ShellWord(r.Target), terminal.ShellWord(r.Initiator))
		if records.IsHostTarget(r.Target) {
			advice = "; to let it in, add the initiator to the host or host group of this target"
		} else {
			unlisted = r.Initiator
		}
	case pdu.LoginAuthFailure:
		advice = authAdvice(&r)
	case pdu.LoginNotFound, pdu.LoginTargetRemoved:
		advice = "; `lunarctl target list` shows the targets"
	}
	what := "discovery"
	if r.Target != "" {
		what = "target " + quotedName(r.Target)
	}
	reason := strings.TrimPrefix(r.Reason, "iscsi: login refused: ")
	l.record(records.Event{
		Kind: "login.refused", Target: knownTarget(&r), Unlisted: unlisted,
		Text: fmt.Sprintf("%s at %s was refused by %s: %s%s", who, host(r.Remote), what, reason, advice),
	})
}

// authAdvice returns the cure for a failed authentication, or "" if the host has broken the protocol.
func authAdvice(r *iscsi.RefusedLogin) string {
	set := "lunarctl target chap " + terminal.ShellWord(r.Target) + " --user USER"
	for _, kind := range []records.HostKind{records.KindHost, records.KindGroup} {
		if strings.HasPrefix(r.Target, kind.TargetPrefix()) {
			set = fmt.Sprintf("lunarctl %s chap NAME --user USER", kind)
		}
	}
	switch {
	case r.Target == "":
		return "; discovery has no CHAP: on the host, turn it off or make it optional for discovery"
	case isAttached(r.Target):
		return "; the plugin that has attached the image sets its CHAP: give all hosts the same secret or key there"
	case r.Auth == iscsi.AuthUnwanted:
		return "; the host requires CHAP, but the target does not use it: turn it off on the host, or: " + set
	case r.Auth == iscsi.AuthNoMutual:
		return "; turn mutual CHAP off on the host, or: " + set + " --mutual"
	case r.Auth == iscsi.AuthAlgorithm:
		return "; configure the host to offer MD5, SHA-256 or SHA3-256"
	case r.Auth == iscsi.AuthCredentials:
		return "; the host needs the user and the secret that `" + set + "` has set"
	}
	return ""
}

// knownTarget returns the name of the login's target, or "" if there is no such target.
func knownTarget(r *iscsi.RefusedLogin) string {
	if r.Status == pdu.LoginNotFound || r.Status == pdu.LoginTargetRemoved {
		return ""
	}
	return r.Target
}

func (l *loginReporter) replaced(r iscsi.ReplacedSession) {
	l.mu.Lock()
	now, key := l.now(), r.Initiator+" "+r.Target
	for k, times := range l.replacements {
		if now.Sub(times[len(times)-1]) >= duplicateWindow {
			delete(l.replacements, k)
		}
	}
	if l.replacements == nil {
		l.replacements = map[string][]time.Time{}
	}
	if len(l.replacements) >= maxTrackedInitiators && l.replacements[key] == nil {
		l.mu.Unlock()
		return
	}
	l.replacements[key] = append(l.replacements[key], now)
	times := l.replacements[key]
	times = times[max(0, len(times)-TwinReplacements):]
	l.replacements[key] = times
	fresh := len(times) == TwinReplacements && now.Sub(times[0]) < duplicateWindow && l.shouldReport("twins "+key, now)
	l.mu.Unlock()
	if !fresh {
		return
	}
	from := host(r.Old) + " and " + host(r.New)
	if host(r.Old) == host(r.New) {
		from = host(r.Old)
	}
	l.record(records.Event{Kind: "login.twins", Target: r.Target, Text: fmt.Sprintf(
		"two hosts log in to target %s as %s, from %s, and disconnect each other: give each host a unique "+
			"initiator name (/etc/iscsi/initiatorname.iscsi on Linux) and restart its initiator",
		r.Target, quotedName(r.Initiator), from)})
}

// quotedName makes a name from the network safe to log. It truncates and quotes anything but a
// valid iSCSI name.
func quotedName(name string) string {
	if iscsi.ValidName(name) != nil {
		return fmt.Sprintf("%.200q", name)
	}
	return name
}

func host(remote string) string {
	if h, _, err := net.SplitHostPort(remote); err == nil {
		return h
	}
	return remote
}
