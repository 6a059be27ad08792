package migrations

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/problemkind"
)

// Up to format 4, this prefix hid a schedule's times from nodes that lacked a feature.
const scheduleMark = "needs a later release: "

type record = store.Record[store.Object]

// text returns a field, or "" if it is missing or not a string.
func text(o store.Object, field string) string {
	s, _ := o[field].(string)
	return s
}

// setText changes a field, but adds no empty field and keeps a value that is not a string.
func setText(o store.Object, field, value string) {
	if _, isText := o[field].(string); isText || o[field] == nil && value != "" {
		o[field] = value
	}
}

// objects returns the objects in a field that is a list.
func objects(o store.Object, field string) (found []store.Object) {
	list, _ := o[field].([]any)
	for _, item := range list {
		if object, ok := item.(store.Object); ok {
			found = append(found, object)
		}
	}
	return found
}

// completeEjection marks the history of a volume that 0.6 has ejected, which left the history as it was. The settings
// in that history may be outdated, so they are dropped. Adding or ejecting a volume rewrites its history, so the
// history's revision also guards the absence of the volume.
func completeEjection(ctx context.Context, kv *store.KV, r record) error {
	if r.Value["ejected"] != nil {
		return nil
	}
	exists, now, err := kv.Exists(ctx, store.VolumeKeys+strings.TrimPrefix(r.Key, store.VolumeHistoryKeys))
	if exists || err != nil {
		return err
	}
	last, _ := r.Value["last"].(store.Object)
	number, _ := last["epoch"].(json.Number)
	epoch, err := strconv.ParseUint(string(number), 10, 64)
	if err != nil {
		return fmt.Errorf("%w: its epoch: %w", store.ErrDamaged, err)
	}
	// Each term since the history was written took a revision.
	last["epoch"] = json.Number(strconv.FormatUint(epoch+uint64(now-r.Revision), 10))
	for _, field := range []string{"autoGrow", "allocationUnit", "snapshotFormat", "defragmentRate", "hooks",
		"folderLimits", "redirected", "unended", "damageFound", "repaired"} {
		delete(last, field)
	}
	r.Value["ejected"] = time.Now().UTC().Format(time.RFC3339Nano)
	return nil
}

// storedKind returns the kind of a problem that 0.6 has stored. The problems of a schedule differ only in their
// advice, whose wording in that release is repeated here.
func storedKind(key string, health api.Health, advice string) string {
	switch {
	case !strings.HasPrefix(key, "schedule/"):
	case strings.Contains(advice, "; to cancel the run: "):
		return "schedule-overrun"
	case strings.HasPrefix(advice, "run it less often: "):
		return "schedule-slow"
	case strings.HasPrefix(advice, "look for an outage, "):
		return "schedule-missed"
	}
	return problemkind.NameByKey(key, health)
}

// completedProblem returns a stored problem with the kind, page and impact that it may lack.
func completedProblem(o store.Object) api.Problem {
	key, health, advice := text(o, "key"), api.Health(text(o, "health")), text(o, "advice")
	return problemkind.Complete(api.Problem{
		Kind: cmp.Or(text(o, "kind"), storedKind(key, health, advice)), Key: key, Health: health,
		Advice: advice, Page: api.ConsolePage(text(o, "page")), Impact: text(o, "impact"),
	})
}

// nameRaisedAlert adds the kind, which 0.6 did not store.
func nameRaisedAlert(_ context.Context, _ *store.KV, r record) error {
	setText(r.Value, "kind", completedProblem(r.Value).Kind)
	return nil
}

// completeJournal adds the kind and page, which 0.6 did not store, and the impact, which 0.7 did not store.
func completeJournal(_ context.Context, _ *store.KV, r record) error {
	for _, alert := range append(objects(r.Value, "active"), objects(r.Value, "changes")...) {
		p := completedProblem(alert)
		setText(alert, "kind", p.Kind)
		setText(alert, "page", string(p.Page))
		setText(alert, "impact", p.Impact)
	}
	return nil
}

// Schedule converts a schedule of any release. It is for the setups in backups, replicas and volumes, which are
// outside the database and never rewritten.
func Schedule(s *records.Schedule) {
	s.When = strings.TrimPrefix(s.When, scheduleMark)
	// 0.6 stored the user's words, and read "2 weeks" as "2 weekly". Later releases store an age as "within 2w".
	counts, err := retention.ParseAsCounts(s.Keep)
	if policy, _ := retention.Parse(s.Keep); err == nil && policy != counts {
		s.Keep = counts.String()
	}
}

func convertScheduleFields(o store.Object) {
	s := records.Schedule{When: text(o, "when"), Keep: text(o, "keep")}
	Schedule(&s)
	setText(o, "when", s.When)
	setText(o, "keep", s.Keep)
}

func convertSchedule(_ context.Context, _ *store.KV, r record) error {
	convertScheduleFields(r.Value)
	return nil
}

func convertWaitingSchedules(_ context.Context, _ *store.KV, r record) error {
	for _, s := range objects(r.Value, "schedules") {
		convertScheduleFields(s)
	}
	return nil
}
