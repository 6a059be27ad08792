package backup

import (
	"context"
	"path"
	"slices"
	"strings"

	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/problemkind"
)

// alertVersion is the version of a listed mark that is an alert, and no file.
const alertVersion = "alert"

// alertedMarks is a destination, for reading, that also lists the marks of damage which it has refused.
type alertedMarks struct {
	destination.Store
	svc     *Service
	options destination.Options
	raised  map[string]bool   // the keys of the alerts about files
	keyOf   map[string]string // by the name of a listed mark
}

// withAlertedMarks returns s with the marks for which alerts stand. A reader does without the database.
func (svc *Service) withAlertedMarks(
	ctx context.Context, s destination.Store, o destination.Options,
) destination.Store {
	keys, _ := svc.deps.Alerts.Keys(ctx)
	raised := map[string]bool{}
	for _, key := range keys {
		if strings.Contains(key, fileInfix) {
			raised[key] = true
		}
	}
	if len(raised) == 0 {
		return s
	}
	return alertedMarks{Store: s, svc: svc, options: o, raised: raised, keyOf: map[string]string{}}
}

// List implements destination.Store.
func (m alertedMarks) List(ctx context.Context) ([]destination.Entry, error) {
	all, err := m.Store.List(ctx)
	for _, e := range all {
		folder := path.Dir(e.Name)
		v := m.svc.deps.Volumes.ByID(folder[strings.LastIndex(folder, "-")+1:])
		if v == nil {
			continue
		}
		key := problemkind.BackupDamaged.Key(fileSubject(problemSubject(v, m.options), path.Base(e.Name)))
		if m.raised[key] {
			mark := archive.MarkOf(e)
			mark.Version = alertVersion
			m.keyOf[mark.Name] = key
			all = append(all, mark)
		}
	}
	return all, err
}

// Delete implements destination.Store. For a mark that is an alert, it resolves the alert.
func (m alertedMarks) Delete(ctx context.Context, entries []destination.Entry) error {
	isAlert := func(e destination.Entry) bool { return e.Version == alertVersion }
	for _, e := range entries {
		if key := m.keyOf[e.Name]; isAlert(e) {
			m.svc.deps.Alerts.Resolve(ctx, key)
			delete(m.raised, key)
		}
	}
	return m.Store.Delete(ctx, slices.DeleteFunc(slices.Clone(entries), isAlert))
}
