package coordinator

import "lunar/datapath/protocol"

// sealKeeper implements filesystem.SealKeeper. An image has a seal while it has a chain, and while an unfinished snapshot
// is made of it. Every change of an image's times or attributes goes through Unsealed.
type sealKeeper struct{ c *Coordinator }

// Unsealed implements filesystem.SealKeeper.
func (k sealKeeper) Unsealed(id protocol.ImageID, change func() error) error {
	return k.c.chains.Unsealed(id, func() error { return k.c.snapshots.Unsealed(id, change) })
}

// Deleting implements filesystem.SealKeeper.
func (k sealKeeper) Deleting(id protocol.ImageID, remove func() error) error {
	return k.c.chains.Deleting(id, func() error { return k.c.snapshots.Unsealed(id, remove) })
}

// unsealed runs a change that alters the change time of the file with that ID.
func (c *Coordinator) unsealed(id protocol.ImageID, change func() error) error {
	return sealKeeper{c}.Unsealed(id, change)
}
