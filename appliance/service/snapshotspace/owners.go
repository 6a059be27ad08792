package snapshotspace

import (
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup"
	"lunar/appliance/service/schedule"
	"lunar/datapath/protocol"
)

// byOwner returns the owners of a volume's snapshots, which are sorted by name, their keys in the same order, and the
// images of each key.
func byOwner(
	v *records.Volume, schedules []records.Schedule, all []protocol.Snapshot,
) (space api.SnapshotSpace, keys []string, groups map[string][]protocol.Snapshot) {
	schedules = slices.DeleteFunc(schedules, func(s records.Schedule) bool { return s.VolumeID != v.ID })
	groups = map[string][]protocol.Snapshot{}
	i := 0
	for n, image := range all {
		if n == 0 || image.Name != all[n-1].Name {
			key, owner := ownerOf(v, schedules, image.Name)
			if i = slices.Index(keys, key); i < 0 {
				i = len(keys)
				keys = append(keys, key)
				space.Owners = append(space.Owners, owner)
			}
			space.Owners[i].Snapshots = append(space.Owners[i].Snapshots, image.Name)
			space.Snapshots++
		}
		groups[keys[i]] = append(groups[keys[i]], image)
	}
	return space, keys, groups
}

// ownerOf returns the owner of a snapshot, and a key that is equal for all of that owner's.
func ownerOf(v *records.Volume, schedules []records.Schedule, name string) (key string, owner api.SnapshotOwner) {
	if protocol.ReplicaSnapshots.Owns(name) {
		return api.OwnerReplica, api.SnapshotOwner{Kind: api.OwnerReplica}
	}
	if !protocol.BackupSnapshots.Owns(name) {
		for i := range schedules {
			if s := &schedules[i]; schedule.OwnsSnapshot(s, name) {
				return s.ID, api.SnapshotOwner{Kind: api.OwnerSchedule, Schedules: []string{s.Name}}
			}
		}
		return api.OwnerUser, api.SnapshotOwner{Kind: api.OwnerUser}
	}
	prefix := name[:strings.LastIndex(name, "-")+1]
	owner = api.SnapshotOwner{Kind: api.OwnerBackup, Destination: v.Destinations[prefix]}
	for i := range schedules {
		if s := &schedules[i]; s.Task == api.TaskBackup && backup.SnapshotPrefix(s.To, s.EnvFile) == prefix {
			owner.Destination, owner.Schedules = s.To, append(owner.Schedules, s.Name)
		}
	}
	return prefix, owner
}
