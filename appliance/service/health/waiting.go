package health

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// waiting adds the volumes whose hooks and schedules wait for approval. Until then nothing is backed up.
func (a *statusBuilder) waiting(ctx context.Context, list func(context.Context) ([]api.WaitingSetup, error)) {
	if list == nil || slices.Contains(a.unknown, allKeys) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, problemQueryLimit)
	defer cancel()
	all, err := list(ctx)
	if err != nil { // the stored alerts fail alike, and say so
		a.unknown = append(a.unknown, problemkind.SetupWaiting.KeyPrefix())
	}
	for _, w := range all {
		a.addf(problemkind.SetupWaiting, named(w.Volume),
			"its hooks (%d), schedules (%d) and tokens (%d) do nothing until they are approved",
			len(w.Hooks), len(w.Schedules), len(w.Tokens))
	}
}
