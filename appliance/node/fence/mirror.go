package fence

import "context"

// mirrorDriver fences a mirrored volume, which takes no action here. Before a new coordinator assembles the array, it
// opens or drops every current copy, and a copy serves only the latest term (FenceAtCopy and OpenOrDrop in package
// gate). As with reservations, the victim can still read until its lease has expired.
type mirrorDriver struct{ noRegistration }

func (mirrorDriver) fence(context.Context, Victim) (Proof, error) {
	return Proof{Detail: "only the coordinator can write to the mirror"}, nil
}

func (mirrorDriver) describe() string {
	return "mirror: a new coordinator disconnects the previous coordinator from the copies"
}
