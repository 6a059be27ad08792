package fence

import "context"

// mirrorDriver fences a mirrored volume, which takes no action: only DRBD's primary can write to the disks. Before a
// node becomes the primary it cuts its predecessor off (package mirror), whether or not it was asked to fence that
// node. As with reservations, the victim can still read until its lease has expired.
type mirrorDriver struct{ noRegistration }

func (mirrorDriver) fence(context.Context, Victim) (Proof, error) {
	return Proof{Detail: "only the coordinator can write to the mirror"}, nil
}

func (mirrorDriver) describe() string {
	return "mirror: a new coordinator disconnects the previous coordinator from its copy"
}
