package images

import (
	"context"
	"sync"

	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// Rename describes the rename of an image or a folder.
type Rename struct {
	Volume   *volumes.Volume
	From, To string
	// ByProgram marks a rename in /ClusterStorage. Programs rename many files, so a follower calls the database only
	// if its cached records may be affected.
	ByProgram bool
}

// Apply returns the name that a path has after the rename.
func (r Rename) Apply(path string) string {
	if !IsWithin(path, r.From) {
		return path
	}
	return r.To + path[len(r.From):]
}

// Followers lists the services that name images by their paths. They register before the first request.
type Followers []func(context.Context, Rename)

// Renamed tells all followers. The rename stands in any case, so each follower reports its own failure.
func (f *Followers) Renamed(ctx context.Context, r Rename) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, follow := range *f {
		all.Go(func() { follow(ctx, r) })
	}
	all.Wait()
}
