package mounted

import "lunar/datapath/protocol"

// An image has a seal while it has a chain, and while an unfinished snapshot is made of it. Every change of an image's
// times or attributes goes through Unsealed.

// Unsealed runs a change that alters the change time of the file with that ID. It implements filesystem.SealKeeper.
func (v *Volume) Unsealed(id protocol.ImageID, change func() error) error {
	return v.Chains.Unsealed(id, func() error { return v.Snapshots.Unsealed(id, change) })
}

// Deleting implements filesystem.SealKeeper.
func (v *Volume) Deleting(id protocol.ImageID, remove func() error) error {
	return v.Chains.Deleting(id, func() error { return v.Snapshots.Unsealed(id, remove) })
}
