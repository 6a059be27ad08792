package owner

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// heirAttribute, on the root folder, is the ownerAttribute of the last term that kept TargetTells. An
// older release removes unfinished snapshots when it mounts, but goes on if that fails.
const heirAttribute = "trusted.lunar.heir"

// claimInheritance checks that the term of the previous owner was an heir, before that is replaced.
func (cl *Claim) claimInheritance(previous volumeOwner) error {
	heir, err := readOwner(cl.fs, heirAttribute)
	if err != nil && !errors.Is(err, ErrForeign) {
		return err
	}
	cl.disinherited = cl.opts.TakeOver || cl.opts.ChangedUnmounted ||
		previous.cluster != "" && (heir.cluster != previous.cluster || heir.epoch < previous.epoch)
	if cl.disinherited {
		return nil // recordHeir follows when the snapshots are marked as unverified
	}
	return cl.recordHeir()
}

// recordHeir is durable with the next commit, and so before any snapshot of this term. A volume that
// is too full for it is mounted all the same, unless the successor would distrust an answered snapshot.
func (cl *Claim) recordHeir() error {
	if cl.opts.Cluster == "" || cl.fs.Type() != filesystem.XFS {
		return nil
	}
	heir := volumeOwner{cluster: cl.opts.Cluster, epoch: cl.term.Epoch()}
	err := unix.Fsetxattr(int(cl.fs.Root().Fd()), heirAttribute, []byte(heir.String()), 0)
	if errors.Is(err, unix.ENOSPC) {
		if names, listErr := cl.vol.Snapshots.UnfinishedNames(); listErr == nil && len(names) == 0 {
			cl.vol.Log.Warn("the volume is full: snapshots take longer to return until the next mount",
				"device", cl.vol.Dev.Path)
			cl.noHeir, err = true, nil
		}
	}
	if err != nil {
		return fmt.Errorf("set %s: %w", heirAttribute, err)
	}
	return nil
}

// Inheritance says how far the unfinished snapshots of earlier terms can be trusted.
type Inheritance struct {
	Epoch        uint64 // of the last term, or 0 if no cluster has recorded it
	Repaired     bool   // the volume was repaired since
	Marked       bool   // the volume's marker proves that it was not
	Disinherited bool   // the volume was used outside this cluster, or by a term that did not keep TargetTells
}

// Inheritance may be called while the volume is opened, after OpenChains.
func (cl *Claim) Inheritance() Inheritance {
	h := cl.history
	return Inheritance{h.previous.knownEpoch(), h.repaired, h.marked, cl.disinherited}
}

// AcceptInheritance records this term as an heir, once it has taken over all unfinished snapshots.
func (cl *Claim) AcceptInheritance() error {
	if !cl.disinherited { // claimInheritance has done that
		return nil
	}
	return cl.recordHeir()
}

// RenounceInheritance durably records that this term is no heir, because of failure. It returns that error if the
// volume must not be used.
func (cl *Claim) RenounceInheritance(failure error) error {
	if cl.opts.Cluster == "" || cl.term.Probe() != nil { // without a cluster, terms record no heir
		return failure
	}
	cl.vol.Log.Error("unfinished snapshots stay unreadable until the volume is repaired",
		"device", cl.vol.Dev.Path, "err", failure)
	cl.noHeir = true
	if err := filesystem.RemoveXattr(cl.fs.Root(), heirAttribute); err != nil && !errors.Is(err, unix.ENODATA) {
		return errors.Join(failure, err)
	}
	return filesystem.SyncFile(cl.fs.Root())
}

// IsHeir reports whether a successor will trust the unfinished snapshots of this term.
func (cl *Claim) IsHeir() bool { return !cl.noHeir }
