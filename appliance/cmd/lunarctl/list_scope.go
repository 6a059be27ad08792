package main

import (
	"context"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// listScope is the optional argument of a list: a volume, a folder or an image.
type listScope struct {
	volume string // "": all volumes
	path   string // "": the whole volume
}

func parseListScope(args []string) listScope {
	name := strings.Join(args, "")
	volume, rest, _ := strings.Cut(name, "/")
	if volume == "" {
		return listScope{volume: name} // the node refuses an absolute path
	}
	return listScope{volume, path.Clean("/" + rest)[1:]}
}

func (s listScope) name() string { return s.volume + "/" + s.path }

// contains reports whether the scope includes VOLUME/PATH, which the node has listed for the scope's volume.
func (s listScope) contains(name string) bool {
	volume, rest, _ := strings.Cut(name, "/")
	return s.path == "" || strings.EqualFold(volume, s.volume) && strings.HasPrefix(rest+"/", s.path+"/")
}

// listInScope lists the volume in args, and keeps the entries that belong to the folder or the image in args. A path
// with neither entries nor images is an error, so that a typing mistake does not look like an empty list.
func listInScope[T any](ctx context.Context, c *cli, args []string,
	list func(context.Context, string) ([]T, error), belongs func(listScope, *T) bool,
) ([]T, error) {
	scope := parseListScope(args)
	all, err := list(ctx, scope.volume)
	if err != nil || scope.path == "" {
		return all, err
	}
	all = slices.DeleteFunc(all, func(entry T) bool { return !belongs(scope, &entry) })
	if len(all) > 0 {
		return all, nil
	}
	images, err := c.client.Images(ctx, scope.volume)
	if err == nil && !slices.ContainsFunc(images, func(i api.Image) bool { return scope.hasImage(&i) }) {
		err = api.Errorf(api.NotFound, "%s is neither an image nor a folder with images", scope.name()).
			WithHint("lunarctl image list %s", scope.volume)
	}
	return all, err
}

func (s listScope) hasImage(i *api.Image) bool { return s.contains(i.Name()) }

func (s listScope) hasSnapshot(snapshot *api.Snapshot) bool {
	return s.contains(snapshot.Volume+"/"+snapshot.Path) || s.contains(snapshot.FullName())
}

func (s listScope) hasMove(m *api.ImageMove) bool { return s.contains(m.From) || s.contains(m.To) }

// hasLimit includes the limits of the folders above the scope, which its images may inherit.
func (s listScope) hasLimit(l *api.ImageLimit) bool {
	return s.contains(l.Name()) || parseListScope([]string{l.Name()}).contains(s.name())
}

// filterPoints keeps the copies of the scope's images, and the points that have such copies. It compares only paths,
// because a folder of the destination can stand for the volume.
func (s listScope) filterPoints(points []api.BackupPoint) []api.BackupPoint {
	if s.path == "" {
		return points
	}
	for i := range points {
		points[i].Images = slices.DeleteFunc(points[i].Images, func(f api.BackupFile) bool {
			_, then, _ := strings.Cut(f.Image, "/")
			return !s.contains(s.volume+"/"+then) && !s.contains(f.Now)
		})
	}
	return slices.DeleteFunc(points, func(p api.BackupPoint) bool { return len(p.Images) == 0 })
}
