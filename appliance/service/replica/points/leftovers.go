package points

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"path"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/protocol"
)

// IDsOn returns the IDs of the replicas that have files on a volume, in order.
func (st *Store) IDsOn(ctx context.Context, volume string) (ids []string, err error) {
	err = st.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		all, err := att.IO.Folder(ctx, path.Clean(protocol.ReplicaFolder))
		for i := range all {
			if id := path.Base(all[i].Path); keyForm.MatchString(id) {
				ids = append(ids, id)
			}
		}
		return ignoreAbsent(err)
	})
	slices.Sort(ids)
	return ids, err
}

// SaveRecord stores a copy of the replica's record on its volume, unless the volume has an equal copy.
func (r *Replica) SaveRecord(ctx context.Context, record json.RawMessage) error {
	return r.onVolume(func(g *groupVolume) error {
		var saved json.RawMessage
		if g.readFile(ctx, g.own(recordFile), &saved) == nil && bytes.Equal(saved, record) {
			return nil
		}
		return g.replaceFile(ctx, g.own(recordFile), record)
	})
}

// Orphan is what a volume tells about a replica that the database lacks. Whoever had the disk may have written it.
type Orphan struct {
	Record  json.RawMessage // nil if it is missing or damaged
	Newest  roles.Point     // the newest point with a readable manifest
	Sources []string        // of that point
	Damaged []string        // Stored of the points whose manifests are damaged
}

// ReadOrphan fails with api.NotFound if no manifest is readable.
func (r *Replica) ReadOrphan(ctx context.Context) (Orphan, error) {
	return resultOn(r, func(g *groupVolume) (o Orphan, _ error) {
		if err := g.readFile(ctx, g.own(recordFile), &o.Record); err != nil && !isLost(err) {
			return o, err
		}
		all, err := g.summaries(ctx)
		if err != nil {
			return o, err
		}
		var newest *pointSummary
		for _, stored := range slices.Sorted(maps.Keys(all)) {
			if s := all[stored]; s == nil {
				o.Damaged = append(o.Damaged, stored)
			} else if newest == nil || s.serial > newest.serial {
				newest = s
			}
		}
		if newest == nil {
			return o, api.Errorf(api.NotFound, "it has no readable point")
		}
		s, err := g.readStored(ctx, pointsFolder, newest.stored)
		if err != nil {
			return o, err
		}
		o.Newest, o.Sources = s.Label, s.Sources
		return o, nil
	})
}
