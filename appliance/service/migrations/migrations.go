// Package migrations brings the cluster database to the current format, so that other packages see only the current
// form of each record. docs/development/database-format.md has the rules, and the steps to add a migration.
package migrations

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// migration converts the records under one prefix. It must leave a record in the current form unchanged.
type migration struct {
	format  int // the first format without the old form
	prefix  string
	convert store.Conversion
}

// all lists the migrations in the order of their formats. Format 2 only added records.
var all = []migration{
	{3, store.VolumeHistoryKeys, completeEjection},
	{3, store.RaisedAlertKeys, nameRaisedAlert},
	{4, store.AlertJournalKey, completeJournal},
	{5, store.ScheduleKeys, convertSchedule},
	{5, store.WaitingKeys, convertWaitingSchedules},
}

// FormatOf returns the format that all members write. A member that is down counts, because it may return.
func FormatOf(members []records.Member) int {
	// Until 0.10: a 0.8 node writes format 4.
	writesFormat4 := func(m records.Member) bool { return !slices.Contains(m.Features, api.FeatureDatabaseFormat5) }
	if slices.ContainsFunc(members, writesFormat4) {
		return 4
	}
	return store.Format
}

// Run converts all records of formats up to the current one, raises the stored number to format, and returns the stored
// number. It may be interrupted anywhere, and run on several nodes at once. It returns store.ErrNewerFormat, and
// changes nothing, if the database is from a newer release. A record that it cannot convert is logged and kept.
//
// Run skips no migration because of the stored number: releases up to 0.8 ignore that number, so after a downgrade
// they write their forms under any number.
func Run(ctx context.Context, kv *store.KV, format int, log *slog.Logger) (stored int, err error) {
	before, err := kv.StoredFormat(ctx)
	if err != nil {
		return 0, err
	}
	for _, m := range all {
		skipped, err := kv.Convert(ctx, m.prefix, m.convert)
		for _, cause := range skipped {
			log.Warn("a record of the cluster database cannot be converted, and is kept as it is", "error", cause)
		}
		if err != nil {
			return 0, fmt.Errorf("convert to format %d: %w", m.format, err)
		}
	}
	if stored, err = kv.RaiseFormat(ctx, format); err == nil && stored != before {
		log.Info("the cluster database has a new format number", "format", stored)
	}
	return stored, err
}
