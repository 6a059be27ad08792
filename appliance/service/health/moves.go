package health

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// MoveJudge returns the problems of the moves of images.
type MoveJudge func(context.Context) ([]api.Problem, error)

func (a *statusBuilder) moves(ctx context.Context, judge MoveJudge) {
	if judge == nil || slices.Contains(a.unknown, allKeys) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, problemQueryLimit)
	defer cancel()
	problems, err := judge(ctx)
	if err != nil { // the stored alerts fail alike, and say so
		a.unknown = append(a.unknown, problemkind.MoveFailed.KeyPrefix())
	}
	a.Problems = append(a.Problems, problems...)
}
