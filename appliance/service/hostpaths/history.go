package hostpaths

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
	"lunar/internal/durable"
	"lunar/iscsi"
)

// DefaultGrace is how long a session may be missing before it counts as lost. It exceeds the 45 s in which the target
// ends a silent session, so all sessions of a host that lost power have ended before the first counts as lost.
const DefaultGrace = time.Minute

const (
	fileName = "host-paths.json" // in the state directory

	maxRecords = 8192 // of a node; further lost sessions replace the oldest records
	maxPeriods = 4    // of a record
	recordLife = 7 * 24 * time.Hour

	saveInterval = 5 * time.Second // after a change
	// resaveInterval bounds the error in the end of the sessions that a crash of this node cuts.
	resaveInterval = 10 * time.Minute
)

// qemuName begins QEMU's default initiator name. Unrelated processes share that name, and each has a single session.
const qemuName = "iqn.2008-11.org.linux-kvm"

// sessionKey identifies a host's session across logins.
type sessionKey struct {
	Initiator string `json:"initiator"`
	Target    string `json:"target"`
	Portal    string `json:"portal"`  // host:port
	Address   string `json:"address"` // the host's, without the port
}

func keyOf(s *api.Session) sessionKey {
	return sessionKey{Initiator: s.Initiator, Target: s.Target, Portal: s.Local, Address: addressOf(s.Remote)}
}

func addressOf(remote string) string {
	if host, _, err := net.SplitHostPort(remote); err == nil {
		return host
	}
	return remote
}

// isTracked excludes discovery sessions and QEMU's default name.
func (k *sessionKey) isTracked() bool {
	return k.Target != "" && !strings.HasPrefix(k.Initiator, qemuName)
}

// period lasts from a login until the last data that the session received.
type period struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until"`
}

func (p period) overlaps(o period) bool { return p.From.Before(o.Until) && o.From.Before(p.Until) }

// sessionRecord describes a session that has ended without a logout at least once.
type sessionRecord struct {
	sessionKey
	ISID    string    `json:"isid"`
	Periods []period  `json:"periods"` // the newest last; never empty
	Ended   time.Time `json:"ended"`

	// Lost is set only in a report: the session has been missing for longer than the grace period.
	Lost bool `json:"lost,omitempty"`
}

// History remembers the sessions of this node that ended without a logout.
type History struct {
	log   *slog.Logger
	file  string
	grace time.Duration

	mu      sync.Mutex // guards what follows; the iSCSI lanes take it, so it is never held during I/O
	records map[sessionKey]sessionRecord
	changed bool      // since the last save
	serving time.Time // since when hosts can log in; zero before that, and once the node stops
}

// NewHistory returns the stored history. It starts no goroutine.
func NewHistory(log *slog.Logger, stateDir string, grace time.Duration) *History {
	h := &History{log: log, file: filepath.Join(stateDir, fileName), grace: grace}
	data, err := os.ReadFile(h.file)
	h.records = map[sessionKey]sessionRecord{}
	if err == nil {
		err = decodeRecords(data, h.records)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the saved host paths; ignoring them", "file", h.file, "error", err)
	}
	return h
}

func decodeRecords(data []byte, into map[sessionKey]sessionRecord) error {
	var all []sessionRecord
	if err := json.Unmarshal(data, &all); err != nil {
		return err
	}
	for _, r := range all {
		if len(r.Periods) > 0 && len(r.Periods) <= maxPeriods && len(into) < maxRecords {
			into[r.sessionKey] = r
		}
	}
	return nil
}

// SessionEnded implements iscsi.Notices.Ended.
func (h *History) SessionEnded(e iscsi.EndedSession) {
	key := sessionKey{Initiator: e.Initiator, Target: e.Target, Portal: e.Local, Address: addressOf(e.Remote)}
	if !key.isTracked() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changed = true
	if e.Orderly {
		delete(h.records, key)
	} else if _, known := h.records[key]; known || len(h.records) < 2*maxRecords { // prune makes room
		h.records[key] = h.records[key].with(key, hex.EncodeToString(e.ISID[:]), period{e.Since, e.Heard}, time.Now())
	}
}

// with returns a copy of the record with one more period.
func (r sessionRecord) with(key sessionKey, isid string, p period, ended time.Time) sessionRecord {
	earlier := r.Periods[max(0, len(r.Periods)-maxPeriods+1):]
	return sessionRecord{sessionKey: key, ISID: isid, Periods: slices.Concat(earlier, []period{p}), Ended: ended}
}

func keysOf(live []api.Session) map[sessionKey]bool {
	keys := make(map[sessionKey]bool, len(live))
	for i := range live {
		keys[keyOf(&live[i])] = true
	}
	return keys
}

// report returns the records of lost sessions, and all records of the given initiators.
func (h *History) report(live []api.Session, initiators map[string]bool, now time.Time) (out []sessionRecord) {
	present := keysOf(live)
	h.mu.Lock()
	defer h.mu.Unlock()
	settled := !h.serving.IsZero() && now.Sub(h.serving) >= h.grace
	for key, r := range h.records {
		r.Lost = settled && !present[key] && now.Sub(r.Ended) >= h.grace
		if r.Lost || initiators[key.Initiator] {
			out = append(out, r)
		}
	}
	return out
}

// forget drops the records of a host's missing sessions.
func (h *History) forget(initiator string, live []api.Session) (dropped int) {
	present := keysOf(live)
	h.mu.Lock()
	defer h.mu.Unlock()
	before := len(h.records)
	maps.DeleteFunc(h.records, func(k sessionKey, _ sessionRecord) bool {
		return strings.EqualFold(k.Initiator, initiator) && !present[k]
	})
	h.changed = true
	return before - len(h.records)
}

// prune drops old records, those beyond maxRecords, and those whose session has returned from another address.
func (h *History) prune(live []api.Session, now time.Time) {
	type nexus struct{ initiator, target, portal, isid string }
	sessions := make(map[nexus]*api.Session, len(live))
	for i := range live {
		s := &live[i]
		sessions[nexus{s.Initiator, s.Target, s.Local, s.ISID}] = s
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	before := len(h.records)
	maps.DeleteFunc(h.records, func(k sessionKey, r sessionRecord) bool {
		s := sessions[nexus{k.Initiator, k.Target, k.Portal, r.ISID}]
		return now.Sub(r.Ended) > recordLife || s != nil && addressOf(s.Remote) != k.Address
	})
	if len(h.records) > maxRecords {
		for _, r := range newestFirst(h.records)[maxRecords:] {
			delete(h.records, r.sessionKey)
		}
	}
	h.changed = h.changed || len(h.records) != before
}

func newestFirst(records map[sessionKey]sessionRecord) []sessionRecord {
	return slices.SortedFunc(maps.Values(records), func(a, b sessionRecord) int { return b.Ended.Compare(a.Ended) })
}

// Run prunes and saves the history until ctx ends. live returns this node's sessions.
func (h *History) Run(ctx context.Context, live func() []api.Session) {
	h.setServing(time.Now())
	var saved time.Time
	for stopping := false; !stopping; {
		stopping = clock.Sleep(ctx, min(saveInterval, h.grace)) != nil
		if stopping {
			h.setServing(time.Time{})
		}
		now := time.Now()
		changed := h.takeChanged() // first, so that a logout during this round causes another save
		sessions := slices.DeleteFunc(live(), func(s api.Session) bool {
			key := keyOf(&s)
			return !key.isTracked()
		})
		h.prune(sessions, now)
		loggedIn := slices.ContainsFunc(sessions, func(s api.Session) bool { return s.Since.After(saved) })
		outdated := len(sessions) > 0 && (stopping || now.Sub(saved) > resaveInterval)
		if changed || loggedIn || outdated {
			saved = now
			if err := h.save(sessions, now); err != nil {
				h.log.Warn("cannot save the host paths", "file", h.file, "error", err)
			}
		}
	}
}

func (h *History) setServing(since time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.serving = since
}

func (h *History) takeChanged() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	changed := h.changed
	h.changed = false
	return changed
}

// save stores the live sessions as if they ended now, which is how the next start of this node must see them.
func (h *History) save(live []api.Session, now time.Time) error {
	h.mu.Lock()
	records := maps.Clone(h.records)
	h.mu.Unlock()
	for i := range live {
		key := keyOf(&live[i])
		records[key] = records[key].with(key, live[i].ISID, period{live[i].Since, now}, now)
	}
	all := newestFirst(records)
	data, err := json.Marshal(all[:min(len(all), maxRecords)])
	if err != nil {
		return err
	}
	return durable.ReplaceFile(h.file, data, durable.Private)
}
