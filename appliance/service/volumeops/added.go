package volumeops

import (
	"context"
	"fmt"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
)

// addedVolume has just come online on the node that adds it. Nothing that fails from here on undoes that.
type addedVolume struct {
	svc *Service
	v   *volumes.Volume
}

// settle finishes the addition, and returns notes for the user.
func (av addedVolume) settle(ctx context.Context, formatted bool) (notes []string) {
	if err := av.coordinate(ctx); err != nil {
		notes = append(notes, fmt.Sprintf("node %s does not coordinate it: %v", av.svc.deps.Node, err))
	}
	if !formatted {
		notes = append(notes, av.takeInSetup(ctx)...)
	}
	if record, err := av.svc.deps.DB.Volume(ctx, av.v.ID); err == nil { // with its file system and its disk's settings
		av.v.SetRecord(record)
	}
	if !formatted {
		adopted, err := av.svc.AdoptReplicas(ctx, av.v)
		notes = append(notes, adopted...)
		if err != nil {
			notes = append(notes, fmt.Sprintf("its replicas are not adopted yet: %v", err))
		}
	}
	return notes
}

// coordinate makes this node the coordinator, also if another has attached the disk sooner. It then waits for the
// volume's size, for which describe hardly does.
func (av addedVolume) coordinate(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, volumes.CoordinatorLimit)
	defer cancel()
	if !av.svc.deps.Failover.Coordinates(av.v) {
		err = av.moveHere(ctx)
	}
	if att, release := av.v.Borrow(); att != nil {
		defer release()
		att.QuerySpace(ctx, volumes.CoordinatorLimit)
	}
	return err
}

// moveHere leaves the volume where it is while this node is drained, or lacks a current copy of its mirror.
func (av addedVolume) moveHere(ctx context.Context) error {
	svc := av.svc
	e, err := svc.deps.Membership.Elections(ctx)
	if err != nil {
		return err
	}
	view, err := lease.AwaitView(ctx, e, volumes.CoordinatorLimit, func(view *elections.View) bool {
		return av.v.Record().Mirrored() || view.Eligible(svc.deps.Node, av.v.ID) // a move here is refused before that
	})
	if err != nil || view.Nodes[svc.deps.Node].Draining || !view.Eligible(svc.deps.Node, av.v.ID) {
		return err
	}
	return svc.deps.Failover.CoordinateHere(ctx, av.v)
}

// takeInSetup reads the setup that the volume carries, and returns what the user should know of it.
func (av addedVolume) takeInSetup(ctx context.Context) (notes []string) {
	switch waiting, err := av.svc.deps.Carrier.Sync(ctx, av.v); {
	case err != nil:
		return []string{fmt.Sprintf("the setup on its disk has not been imported yet: %v", err)}
	case waiting:
		return []string{"hooks, schedules or tokens were imported with it, and await approval: lunarctl volume " +
			"approve " + av.v.Name()}
	}
	return nil
}
