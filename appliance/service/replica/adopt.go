package replica

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/replica/roles"
)

// A volume carries its replicas: their points, and a copy of each record. A cluster that lacks the record adopts the
// replica, and the engine's survey derives the role and the history from the points. The disk is not trusted. It grants
// the other site nothing beyond the site's rules, and an adopted primary sends nothing until it is confirmed.

// unknownKeep lets next to nothing expire in a replica whose retention is not known.
const unknownKeep = "400 last"

// carriedPart returns the fields that a volume carries.
func carriedPart(r *records.Replica) *records.Replica {
	return &records.Replica{
		Name: r.Name, Site: r.Site, SiteKey: r.SiteKey, Guest: true, FirstSite: !r.IsSecondSite(),
		Folder: r.Folder, Sources: r.Sources, ReplicaSettings: r.ReplicaSettings, StandbyKeep: r.StandbyKeep, Far: r.Far,
		OwnPortGroups: r.OwnPortGroups,
		ReplicaState:  roles.Carried(&r.ReplicaState),
	}
}

// carryRecord keeps the volume's copy current. After a failure, the next step tries again.
func (l *replicaLoop) carryRecord(ctx context.Context, r *records.Replica) {
	data, err := json.Marshal(carriedPart(r))
	if err == nil && !bytes.Equal(data, l.carried) {
		err = l.record.svc.points(r).SaveRecord(ctx, data)
	}
	if err != nil {
		l.record.svc.deps.Log.Debug("a replica's record is not on its volume yet", "replica", r.Name, "error", err)
		return
	}
	l.carried = data
}

// recordOfOrphan returns a valid record without its volume. Release 0.7 stores no copy of the record; its standby gets
// a name and a folder from its ID, and no site.
func recordOfOrphan(id string, o *points.Orphan) (*records.Replica, error) {
	var saved records.Replica
	if json.Unmarshal(o.Record, &saved) != nil {
		if o.Newest.Local && !o.Newest.Final {
			return nil, api.Errorf(api.Invalid, "the volume has no record of which images were replicated")
		}
		name := fmt.Sprintf("adopted-%.8s", id)
		saved = records.Replica{
			Name: name, Guest: true, Folder: name, Sources: o.Sources,
			FirstSite:       o.Newest.Local == (o.Newest.Number%2 == 1), // if the sites have taken turns
			ReplicaSettings: records.ReplicaSettings{Every: defaultEvery, Keep: unknownKeep},
			Far:             records.ReplicaNotice{Place: "?", Every: defaultEvery},
		}
	}
	r := carriedPart(&saved)
	r.ID = id
	r.Adopted = true
	if len(r.Pins) > roles.MaxPoints || len(r.Suspect) > points.MaxImages || terminal.Escape(r.Site) != r.Site ||
		(roles.Greeting{Role: r.Role, Head: r.Head, Past: r.Past}).Check() != nil {
		return nil, api.Errorf(api.Invalid, "its record is malformed")
	}
	if len(o.Damaged) > 0 {
		r.Warnings = []string{"points with damaged manifests were not adopted: " + shortList(o.Damaged)}
	}
	return r, cmp.Or(checkName(r.Name), checkNotice(r.Far), cleanSettings(&r.ReplicaSettings), setSources(r, r.Sources))
}

// adopt gives a record to the points with that ID, and returns what the user should know.
func (svc *Service) adopt(ctx context.Context, v *volumes.Volume, id string) (notes []string, _ error) {
	orphan, err := svc.points(&records.Replica{ID: id, Name: id, VolumeID: v.ID}).ReadOrphan(ctx)
	if err != nil {
		return nil, err
	}
	r, err := recordOfOrphan(id, &orphan)
	if err != nil {
		return nil, err
	}
	r.VolumeID = v.ID
	name := r.Name
	err = svc.deps.Store.Add(ctx, r, func(others []records.Replica) error {
		if i := slices.IndexFunc(others, withID(id)); i >= 0 {
			return api.Errorf(api.Exists, "replica %s is on volume %s", others[i].Name, svc.volumeName(&others[i])).
				WithHint("if its points on that volume no longer exist, delete the replica by name so that these " +
					"points can be adopted")
		}
		if slices.ContainsFunc(others, named(r.Name)) {
			r.Name = fmt.Sprintf("%.13s-%s", name, id)
		}
		return svc.checkApart(r, others)
	})
	if err != nil {
		return nil, operation.APIError(err)
	}
	_, _ = svc.engine(r, nil).Find(ctx, "", false) // it enters the points; or the loop does
	notes = append([]string{fmt.Sprintf("replica %s was adopted: lunarctl replica show %[1]s", r.Name)}, r.Warnings...)
	svc.recordEvent(ctx, r, "create", " was adopted from its volume")
	for _, text := range r.Warnings {
		svc.recordEvent(ctx, r, "warning", ": %s", text)
	}
	return notes, nil
}
