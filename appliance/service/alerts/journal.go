package alerts

import (
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// These bounds keep a journal within one record of the database.
const (
	maxActive       = 64
	maxChanges      = 160
	maxJournalBytes = 512 << 10
)

// alertJournal records which alerts exist and which of them each channel has received. Its JSON is
// a stored format.
type alertJournal struct {
	Sender      string `json:"sender,omitempty"`
	Incarnation uint64 `json:"incarnation,omitempty"` // of the sender

	Active  []api.Alert              `json:"active,omitempty"`
	Changes []api.Alert              `json:"changes,omitempty"` // the newest, in order
	Count   int64                    `json:"count,omitempty"`   // of all changes so far
	Cursors map[string]channelCursor `json:"cursors,omitempty"` // by the channel's ID
}

// channelCursor is a channel's position in the journal.
type channelCursor struct {
	Started bool      `json:"started,omitempty"` // it has received the alerts older than itself
	Count   int64     `json:"count,omitempty"`   // the changes that it has received
	Sent    time.Time `json:"sent,omitzero"`
	Version int       `json:"version,omitempty"` // of the channel at the last attempt
	Failure string    `json:"failure,omitempty"` // of the last attempt
}

// failure returns why the last attempt with the channel's current settings failed, or "".
func (j *alertJournal) failure(c records.AlertChannel) string {
	if at := j.Cursors[c.ID]; at.Version == c.Version {
		return at.Failure
	}
	return ""
}

// setChannels gives exactly these channels a cursor. If all are new, it forgets the alerts, because
// nobody updates a journal without channels.
func (j *alertJournal) setChannels(channels []records.AlertChannel) {
	if !slices.ContainsFunc(channels, func(c records.AlertChannel) bool { _, ok := j.Cursors[c.ID]; return ok }) {
		j.Active, j.Changes = nil, nil
	}
	cursors := map[string]channelCursor{}
	for _, c := range channels {
		at, known := j.Cursors[c.ID]
		if !known {
			at = channelCursor{Started: len(ofLevel(j.Active, c.Level)) == 0, Count: j.Count}
		}
		cursors[c.ID] = at
	}
	j.Cursors = cursors
}

// active returns the alert of that key, and whether there is one.
func (j *alertJournal) active(key string) (api.Alert, bool) {
	for _, a := range j.Active {
		if a.Key == key {
			return a, true
		}
	}
	return api.Alert{}, false
}

// record appends a change and applies it to the active alerts.
func (j *alertJournal) record(a api.Alert) {
	j.Active = slices.DeleteFunc(j.Active, func(old api.Alert) bool { return old.Key == a.Key })
	if a.Ended.IsZero() {
		j.Active = append(j.Active, a)
	}
	j.Changes = append(j.Changes, a)
	j.Changes = j.Changes[max(0, len(j.Changes)-maxChanges):]
	j.Count++
}

// trim drops old changes while long texts make the journal too large, and returns its JSON.
func (j *alertJournal) trim() []byte {
	data := encode(j)
	for len(data) > maxJournalBytes && len(j.Changes) > 0 {
		j.Changes = j.Changes[len(j.Changes)/4+1:]
		data = encode(j)
	}
	return data
}

// endings counts how often the alert of that key has ended after a time.
func (j *alertJournal) endings(key string, after time.Time) (n int) {
	for _, a := range j.Changes {
		if a.Key == key && a.Ended.After(after) {
			n++
		}
	}
	return n
}

// unsent returns what a channel has yet to receive, and how many changes are lost to it. Alerts
// that still last are never lost.
func (j *alertJournal) unsent(c records.AlertChannel) (alerts []api.Alert, omitted int64) {
	at := j.Cursors[c.ID]
	if !at.Started {
		return ofLevel(j.Active, c.Level), 0
	}
	omitted = max(0, j.Count-at.Count) - int64(len(j.Changes))
	if omitted <= 0 {
		return ofLevel(j.Changes[-omitted:], c.Level), 0
	}
	older := slices.DeleteFunc(slices.Clone(j.Active), func(a api.Alert) bool {
		return slices.ContainsFunc(j.Changes, func(kept api.Alert) bool { return kept.Key == a.Key })
	})
	return ofLevel(slices.Concat(older, j.Changes), c.Level), omitted
}

// ofLevel returns a copy of the alerts that a channel of that level receives.
func ofLevel(alerts []api.Alert, level string) []api.Alert {
	return slices.DeleteFunc(slices.Clone(alerts), func(a api.Alert) bool {
		return level == string(api.HealthCritical) && a.Health != api.HealthCritical
	})
}
