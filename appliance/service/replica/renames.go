package replica

import (
	"context"
	"errors"
	"slices"
	"strings"
	"unicode/utf8"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/images"
)

// Renamed keeps an image or a folder in the replica that names it, as one of the images.Followers. If the record does
// not follow, the next point warns that there is no image at the old name.
func (svc *Service) Renamed(ctx context.Context, rename images.Rename) {
	v := rename.Volume
	hasPart := func(r records.Replica) bool {
		return r.VolumeID == v.ID && r.Role != string(api.ReplicaStandby) && (r.Folder != "" || len(r.Sources) > 0)
	}
	if known := svc.runner.known.Load(); rename.ByProgram && known != nil && !slices.ContainsFunc(*known, hasPart) {
		return
	}
	all, err := svc.runner.list(ctx)
	if err != nil {
		svc.deps.Log.Warn("cannot update replicas after a rename",
			"volume", v.Name(), "from", rename.From, "error", err)
	}
	for i := range all {
		if r := &all[i]; r.VolumeID == v.ID && follows(r, rename.From) {
			svc.follow(ctx, r, rename.From, rename.To)
		}
	}
}

// follows reports whether r names from, or something below it. What lies at those paths of a standby is its own.
func follows(r *records.Replica, from string) bool {
	hasImages := r.Role == string(api.ReplicaPrimary) || r.Role == string(api.ReplicaStale)
	moved := func(area string) bool { return isWithin(area, from) }
	return hasImages && !r.Deleting && slices.ContainsFunc(areasOf(r), moved)
}

var errNotFollowing = errors.New("the replica was changed during the operation")

func (svc *Service) follow(ctx context.Context, r *records.Replica, from, to string) {
	_, err := svc.deps.Store.UpdateAmong(ctx, r.ID, func(r *records.Replica, others []records.Replica) error {
		if !follows(r, from) {
			return errNotFollowing
		}
		if err := renameAreas(r, from, to); err != nil {
			return err
		}
		if err := checkNotice(svc.notice(r)); err != nil {
			return err
		}
		return svc.checkApart(r, others)
	})
	from, to = join(svc.volumeName(r), from), join(svc.volumeName(r), to)
	switch {
	case err == nil:
		svc.recordEvent(ctx, r, "change", " follows %s to %s", from, to)
	case !errors.Is(err, errNotFollowing) && !errors.Is(err, store.ErrNotFound):
		svc.recordEvent(ctx, r, "warning", " does not follow %s to %s: %v", from, to, err)
	}
}

// renameAreas gives r the paths that its areas have after a rename. The other site knows only those below Folder,
// so nothing changes there if Folder moves, and no source can leave it.
func renameAreas(r *records.Replica, from, to string) error {
	if !utf8.ValidString(to) { // the record is JSON
		return api.Errorf(api.Invalid, "that name is not UTF-8")
	}
	if isWithin(r.Folder, from) {
		r.Folder = to + r.Folder[len(from):]
		return setSources(r, r.Sources)
	}
	var sources []string
	for _, area := range areasOf(r) {
		area = images.Rename{From: from, To: to}.Apply(area)
		if !isWithin(area, r.Folder) {
			return api.Errorf(api.Invalid, "that path is outside its folder %.200q", r.Folder)
		}
		sources = append(sources, strings.TrimPrefix(area[len(r.Folder):], "/"))
	}
	return setSources(r, sources)
}
