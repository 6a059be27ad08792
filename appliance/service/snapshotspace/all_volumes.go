package snapshotspace

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
)

// spacesRoute runs serveMany.
var spacesRoute = peers.Route[[]string, map[string]api.SnapshotSpace]{Path: "/node/v1/snapshot-spaces"}

// Time limits of SnapshotSpaces.
const (
	volumeLimit = 1500 * time.Millisecond // for a volume's answer
	nodeLimit   = 2 * time.Second         // for a node's answer
)

// SnapshotSpaces describes those of the named volumes that have snapshots and answer in time. It makes one query to each
// node that coordinates any of them.
func (svc *Service) SnapshotSpaces(ctx context.Context, names []string) []api.SnapshotSpace {
	ctx, cancel := context.WithTimeout(ctx, nodeLimit)
	defer cancel()
	var all []string
	byNode := map[string][]string{}
	for _, name := range names {
		if v, err := svc.deps.Volumes.ByName(name); err == nil {
			node, _ := svc.deps.Failover.Locator(v)()
			byNode[node] = append(byNode[node], v.ID)
			all = append(all, v.ID)
		}
	}
	var mu sync.Mutex
	var asked sync.WaitGroup
	spaces := map[string]api.SnapshotSpace{}
	for node, ids := range byNode {
		asked.Go(func() {
			answer, _ := spacesRoute.On(ctx, svc.deps.Peers, node, ids) // a silent node is a problem already
			mu.Lock()
			defer mu.Unlock()
			maps.Copy(spaces, answer)
		})
	}
	asked.Wait()
	out := []api.SnapshotSpace{}
	for _, id := range all {
		if spaces[id].Snapshots > 0 {
			out = append(out, spaces[id])
		}
	}
	return out
}

// maxVolumeQueries bounds the volumes of one coordinator that are described at once.
const maxVolumeQueries = 16

// serveMany describes the snapshots of volumes that this node coordinates, by volume ID.
func (svc *Service) serveMany(ctx context.Context, ids []string) (map[string]api.SnapshotSpace, error) {
	known := slices.DeleteFunc(svc.deps.Volumes.All(), func(v *volumes.Volume) bool { return !slices.Contains(ids, v.ID) })
	slots := make(chan struct{}, maxVolumeQueries)
	return volumes.Gather(ctx, known, volumeLimit, func(ctx context.Context, v *volumes.Volume) api.SnapshotSpace {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			space, _ := svc.serve(ctx, spaceCall{VolumeID: v.ID, Limit: volumeLimit})
			return space
		case <-ctx.Done():
			return api.SnapshotSpace{}
		}
	}), nil
}
