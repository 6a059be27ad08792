package server

import (
	"context"
	"reflect"
	"slices"

	"lunar/appliance/api"
)

// resultFilter removes from a route's result what a volume's token may not see.
type resultFilter struct {
	takes reflect.Type // nil: any result
	// apply gets a pointer to the result. It reports false if nothing of it may be sent.
	apply func(ctx context.Context, result any) bool
}

// unfiltered is the filter of a result that tells nothing of other volumes.
var unfiltered = resultFilter{apply: func(context.Context, any) bool { return true }}

func filterOf[T any](apply func(context.Context, *T) bool) resultFilter {
	return resultFilter{reflect.TypeFor[T](), func(ctx context.Context, result any) bool {
		typed, ok := result.(*T)
		return ok && apply(ctx, typed)
	}}
}

// listFilter keeps the items of a list that visible accepts.
func listFilter[T any](visible func(context.Context, *T) bool) resultFilter {
	return filterOf(func(ctx context.Context, list *[]T) bool {
		keepIf(list, func(item *T) bool { return visible(ctx, item) })
		return true
	})
}

// volumeFilter keeps the items of a list that lie on the token's volumes.
func volumeFilter[T any](volumeOf func(*T) string) resultFilter {
	return listFilter(func(ctx context.Context, item *T) bool { return api.TokenOf(ctx).Covers(volumeOf(item)) })
}

var (
	ownVolumes   = volumeFilter(func(v *api.Volume) string { return v.Name })
	ownImages    = volumeFilter(func(i *api.Image) string { return i.Volume })
	ownSnapshots = volumeFilter(func(s *api.Snapshot) string { return s.Volume })
	ownBackups   = volumeFilter(func(b *api.Backup) string { return b.Volume })

	// By ID, because the name may have been another volume's at the time.
	ownEvents = filterOf(func(ctx context.Context, e *api.Event) bool {
		return slices.Contains(api.TokenOf(ctx).VolumeIDs, e.VolumeID)
	})
	// An earlier token of that name may have had other volumes.
	ownJobs = listFilter(func(ctx context.Context, j *api.Job) bool {
		t := api.TokenOf(ctx)
		return t.CoversObject(j.Object) || j.By == api.AuthorOf(ctx) && j.Since.After(t.Created)
	})
	ownSessions = filterOf(func(ctx context.Context, all *api.Sessions) bool {
		keepIf(&all.Sessions, func(s *api.Session) bool { return isVisibleTarget(ctx, s.Target) })
		return true
	})
	ownTargets = filterOf(func(ctx context.Context, all *[]api.Target) bool {
		keepIf(all, func(t *api.Target) bool { return isVisibleTarget(ctx, t.Name) })
		for i := range *all {
			keepIf(&(*all)[i].LUNs, func(l *api.LUN) bool { return api.TokenOf(ctx).CoversObject(l.Image) })
		}
		return true
	})
	withoutAdvice = filterOf(func(_ context.Context, c *api.Cluster) bool {
		c.Advice = nil
		return true
	})
)

// isVisibleTarget reports whether findTargets has found the target.
func isVisibleTarget(ctx context.Context, name string) bool {
	visible, _ := ctx.Value(visibleTargetsKey{}).(map[string]bool)
	return visible[name]
}

// restrict applies the route's filter if the caller is a volume's token. It reports false if nothing
// of the result may be sent.
func restrict[T any](x *routeCall, result T) (T, bool) {
	ctx := x.r.Context()
	if api.TokenOf(ctx).HasFolders() {
		if rule, listed := folderRules[x.r.Pattern]; !listed || !rule.filter.apply(ctx, &result) {
			return *new(T), false
		}
	}
	if !api.TokenOf(ctx).Limited() || x.filter.apply != nil && x.filter.apply(ctx, &result) {
		return hideInitiators(x, result)
	}
	return *new(T), false
}

// keepIf replaces a list by a filtered copy. The original may be a backend's own.
func keepIf[T any](list *[]T, keep func(*T) bool) {
	kept := make([]T, 0, len(*list))
	for i := range *list {
		if keep(&(*list)[i]) {
			kept = append(kept, (*list)[i])
		}
	}
	*list = kept
}
