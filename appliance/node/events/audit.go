package events

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// The sections of the audit log. Each has its own queue and its own space, so that a flood of one
// kind displaces neither the other kinds nor the events.
const (
	sectionLocal   = "local"   // successful calls by the socket and the console
	sectionRemote  = "remote"  // successful calls with a token
	sectionFailed  = "failed"  // calls of known callers that were denied or failed
	sectionBlocked = "blocked" // calls without valid credentials, or beyond a rate limit
)

// Limits of the audit log.
const (
	sectionBytes  = 2 << 20 // about 10,000 entries
	trimBytes     = sectionBytes / 16
	maxAuditField = 400 // characters
)

var auditLimits = queueLimits{waiting: 4096, batch: 64, pause: time.Second}

type auditSection struct {
	queue   *writeQueue[records.AuditEntry]
	omitted atomic.Int64 // entries since the last one that was queued
}

func (rec *Recorder) newAuditSections() map[string]*auditSection {
	all := map[string]*auditSection{}
	for _, name := range []string{sectionLocal, sectionRemote, sectionFailed, sectionBlocked} {
		untrimmed := trimBytes // earlier processes may have left that much
		write := func(ctx context.Context, id string, batch []records.AuditEntry) error {
			size, err := rec.db.AuditStore().Append(ctx, name, id, batch)
			if untrimmed += size; err == nil && untrimmed >= trimBytes {
				if err = rec.db.AuditStore().Trim(ctx, name, sectionBytes); err == nil {
					untrimmed = 0
				}
			}
			return err
		}
		all[name] = &auditSection{queue: newWriteQueue(auditLimits, write)}
	}
	return all
}

func sectionOf(e *api.AuditEntry) string {
	switch {
	case e.Result == string(api.Unauthorized) || e.Result == string(api.TooMany):
		return sectionBlocked
	case e.Result != api.AuditOK && e.Result != api.AuditAccepted:
		return sectionFailed
	case e.Via == api.ViaAPI:
		return sectionRemote
	}
	return sectionLocal
}

// tokenSecret matches a secret that a caller has put in the place of a name.
var tokenSecret = regexp.MustCompile(api.TokenPrefix + `[A-Z2-7]{16,}`)

// auditText makes a caller's text fit for one line of a log.
func auditText(text string) string {
	text = tokenSecret.ReplaceAllString(fmt.Sprintf("%.*s", maxAuditField, text), api.TokenPrefix+"…")
	return strings.Map(func(c rune) rune {
		if unicode.IsPrint(c) {
			return c
		}
		return unicode.ReplacementChar
	}, text)
}

// Audit adds an entry with this node's name and time. It never blocks. The entry is in this node's log when it returns,
// and reaches the cluster's later. Blocked calls pass a RateLimit first, because anybody can cause them.
func (rec *Recorder) Audit(e api.AuditEntry) {
	name := sectionOf(&e)
	section, now := rec.audit[name], time.Now()
	if name == sectionBlocked && !rec.blocked.Allow(now) {
		section.omitted.Add(1)
		return
	}
	e.Time, e.Node = now.UTC(), rec.db.KV.Node
	e.By, e.Call, e.Detail = auditText(e.By), auditText(e.Call), auditText(e.Detail)
	rec.log.Info("audit: "+e.Call, "by", e.By, "via", e.Via, "from", e.From, "detail", e.Detail, "result", e.Result)
	omitted := section.omitted.Swap(0)
	if omitted > 0 {
		e.Detail = strings.TrimSpace(fmt.Sprintf("%s (%d earlier entries were left out)", e.Detail, omitted))
	}
	if !section.queue.add(records.AuditEntry(e)) {
		section.omitted.Add(omitted + 1)
	}
}

// AuditLog serves GET /v1/audit.
func (rec *Recorder) AuditLog(ctx context.Context, follow bool, fn func(api.AuditEntry) error) error {
	limited, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	_ = rec.Flush(limited) // a full database can still be read
	cancel()
	return operation.APIError(rec.db.AuditStore().Read(ctx, follow, func(e records.AuditEntry) error { return fn(api.AuditEntry(e)) }))
}
