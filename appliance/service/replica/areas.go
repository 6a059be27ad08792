package replica

import (
	"context"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/site"
	"lunar/datapath/filesystem"
)

// Limits of a replica's paths. Its record is written several times for each point.
const (
	maxSources   = 256
	maxPathBytes = 16 << 10 // of its folder and all its sources
)

// join is path.Join without the cleaning, which would hide a bad path.
func join(folder, name string) string {
	if folder == "" || name == "" {
		return folder + name
	}
	return folder + "/" + name
}

// isWithin reports whether p is at, or lies below it. "" is the whole volume.
func isWithin(p, at string) bool { return at == "" || images.IsWithin(p, at) }

// areasOf returns the folders and images of its volume that a replica covers.
func areasOf(r *records.Replica) (areas []string) {
	if len(r.Sources) == 0 {
		return []string{r.Folder}
	}
	for _, source := range r.Sources {
		areas = append(areas, join(r.Folder, source))
	}
	return areas
}

// Covers reports whether the image at a path of r's volume belongs to r.
func Covers(r *records.Replica, p string) bool { return covers(r, p) }

func covers(r *records.Replica, p string) bool { return r.Covers(p) }

// storedSources returns sources in the record's form: sorted, and without those that lie in another.
func storedSources(sources []string) (out []string) {
	for _, source := range slices.Sorted(slices.Values(sources)) {
		if source == "" {
			return nil
		}
		if !slices.ContainsFunc(out, func(at string) bool { return isWithin(source, at) }) {
			out = append(out, source)
		}
	}
	return out
}

func checkSourceLimits(folder string, sources []string) error {
	if len(sources) > maxSources || len(folder)+len(strings.Join(sources, "")) > maxPathBytes {
		return api.Errorf(api.Invalid, "a replica can have at most %d sources, whose paths total at most %s",
			maxSources, api.FormatSize(maxPathBytes)).WithHint("specify their folders instead")
	}
	return nil
}

// changeSources is setSources for an administrator's change. The sources must also fit with the other site's folder,
// because that site would otherwise refuse every later point.
func changeSources(r *records.Replica, sources []string) error {
	_, farFolder, _ := strings.Cut(r.Far.Place, "/")
	if err := checkSourceLimits(farFolder, sources); err != nil {
		return err
	}
	return setSources(r, sources)
}

// setSources gives r those sources, unless one is no place for images.
func setSources(r *records.Replica, sources []string) error {
	if err := checkSourceLimits(r.Folder, sources); err != nil {
		return err
	}
	for _, source := range append([]string{""}, sources...) {
		area := join(r.Folder, source)
		if filesystem.CheckPathOrRoot(source) != nil || filesystem.CheckPathOrRoot(area) != nil ||
			images.IsReserved(area) || isWithin(area, points.TestFolder) {
			return api.Errorf(api.Invalid, "%.200q cannot be replicated", area).
				WithHint("specify a folder or an image, without empty or dot path components, and outside %s",
					points.TestFolder)
		}
	}
	r.Sources = storedSources(sources)
	return nil
}

// checkApart refuses a replica that would share an image with another.
func (svc *Service) checkApart(r *records.Replica, others []records.Replica) error {
	for i := range others {
		if area, ok := sharedArea(r, &others[i]); ok {
			return api.Errorf(api.Exists, "%.200q belongs to replica %s", path.Join(svc.volumeName(r), area),
				others[i].Name).WithHint("give each replica folders of its own")
		}
	}
	return nil
}

func sharedArea(a, b *records.Replica) (area string, ok bool) {
	if a.VolumeID != b.VolumeID || a.ID == b.ID {
		return "", false
	}
	for _, pair := range [][2]*records.Replica{{a, b}, {b, a}} {
		for _, area := range areasOf(pair[0]) {
			if covers(pair[1], area) {
				return area, true
			}
		}
	}
	return "", false
}

// checkAllowed refuses to let a site put images where r would have them. Beyond its rules it may use the
// areas of granted, which this site has given it by making the replica. That may be nil.
func (svc *Service) checkAllowed(r, granted *records.Replica, from site.Peer) error {
	for _, area := range areasOf(r) {
		if granted != nil && covers(granted, area) {
			continue
		}
		if err := from.CheckAllowed(svc.volumeName(r), area); err != nil {
			return err
		}
	}
	return nil
}

// ownImages returns this site's images in r's areas, but for those in the areas of granted, which may be nil. If
// the other site has chosen the areas, there must be none: after a failover they would be sent there.
func (svc *Service) ownImages(ctx context.Context, r, granted *records.Replica) (names []string, _ error) {
	all, err := svc.deps.Images.Images(ctx, svc.volumeName(r))
	for i := range all {
		p := all[i].Path
		if covers(r, p) && !isWithin(p, points.TestFolder) && (granted == nil || !covers(granted, p)) {
			names = append(names, join(svc.volumeName(r), p))
		}
	}
	return names, err
}

// checkVacant refuses areas with ownImages. It does not name them, since the other site reads the error.
func (svc *Service) checkVacant(ctx context.Context, r, granted *records.Replica) error {
	own, err := svc.ownImages(ctx, r, granted)
	if err == nil && len(own) > 0 {
		return api.Errorf(api.Forbidden, "it already has its own images at the destination of replica %s", r.Name).
			WithHint("move them away, or give the replica a folder of its own")
	}
	return err
}

// ReplicaPlaces serves GET /v1/replica-places.
func (svc *Service) ReplicaPlaces(ctx context.Context) ([]api.ReplicaPlace, error) {
	all, err := svc.deps.Store.List(ctx)
	places := []api.ReplicaPlace{}
	for i := range all {
		r := &all[i]
		for _, area := range areasOf(r) {
			source := strings.TrimPrefix(strings.TrimPrefix(area, r.Folder), "/")
			if local := join(svc.volumeName(r), area); api.TokenOf(ctx).Overlaps(local) {
				places = append(places, api.ReplicaPlace{
					Replica: r.Name, Local: local, Remote: join(r.Far.Place, source), Role: api.ReplicaRole(r.Role),
					Guest: r.IsSecondSite(),
				})
			}
		}
	}
	return places, operation.APIError(err)
}
