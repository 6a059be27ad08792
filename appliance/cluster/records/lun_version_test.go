package records

import (
	"errors"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

// Another node takes an identity between the check of that identity and the commit.
func TestConcurrentLUNsKeepIdentitiesApart(t *testing.T) {
	t.Parallel()
	kv, ctx := etcdtest.Start(t), t.Context()
	db := NewCatalog(kv)
	v, err := db.AddVolume(ctx, Volume{Name: "V", WWID: "w"})
	must(t, err)
	targetOf := func(d Disk) Target {
		return Target{Name: d.Path, LUNs: []LUN{{VolumeID: v.ID, Path: d.Path, NAA: d.Wanted.NAA}}}
	}
	writers := map[string]func(Disk) error{
		"map": func(d Disk) error {
			_, err := db.SharedTargets(ctx)
			must(t, err)
			d.Listed = true
			_, err = db.Map(ctx, d.Path, d, -1)
			return err
		},
		"attach": func(d Disk) error {
			_, err := db.Attach(ctx, d.Path, d, func(*Target) error { return nil })
			return err
		},
		"restore": func(d Disk) error {
			return db.MergeTarget(ctx, d.Path, v.ID, func([]Target) (Target, error) { return targetOf(d), nil })
		},
	}
	for _, loser := range []string{"map", "attach"} {
		for winner, write := range writers {
			id := NewDiskID()
			var disks [2]Disk
			for i := range disks {
				disks[i] = Disk{VolumeID: v.ID, Path: store.NewID(), Wanted: id}
				_, err := db.CreateTarget(ctx, disks[i].Path)
				must(t, err)
			}
			kv.SpaceCheck = func([]clientv3.Op) error {
				kv.SpaceCheck = nil
				return write(disks[0])
			}
			var conflict *DiskIDError
			if err := writers[loser](disks[1]); !errors.As(err, &conflict) {
				t.Errorf("%s beside %s: %v", loser, winner, err)
			}
		}
	}
}
