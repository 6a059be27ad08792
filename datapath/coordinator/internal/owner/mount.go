package owner

import (
	"context"
	"errors"
	"os"
	"time"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
)

// A term begins by recovering the snapshots from a repair, if there was one, and ends by recording the digests with which
// the next term validates them. Package chain explains both.

// mountHistory is what OpenChains has learned about the time before its term.
type mountHistory struct {
	previous volumeOwner
	repaired bool
	marked   bool // the volume's repair marker is set; guarded by NamesMu
}

// MarkVolume sets the volume's repair marker. All that a repair has left without a name has one again by then. The
// caller holds NamesMu, or opens the volume.
func (cl *Claim) MarkVolume() error {
	if cl.history.marked {
		return nil
	}
	err := cl.vol.Chains.MarkVolume()
	cl.history.marked = err == nil
	return err
}

// NeedsMarker reports whether the marker spares the next mount some work, such as the search in lost+found.
func (cl *Claim) NeedsMarker() bool {
	if cl.history.marked || cl.fs.Type() != filesystem.XFS {
		return false
	}
	if cl.history.repaired || !cl.vol.Chains.Empty() {
		return true
	}
	lost, _ := cl.fs.Names(filesystem.LostAndFound) // the next mount tries again
	return len(lost) > 0 && cl.fs.ProbeReflink() == nil
}

// repairEvidence is what a mount can learn about repairs since the last term.
type repairEvidence struct {
	reported     bool // Options.Repaired
	logDiscarded bool // an interrupted xfs_repair -L leaves the markers intact
	markerIntact bool // the volume's marker shows that no repair has written
	markersShow  bool // the volume's marker, or else a chain's, shows a repair
	endedCleanly bool // the last term has recorded its end
}

// excludesRepair reports whether there was certainly no repair. It does not depend on markersShow and endedCleanly.
func (e repairEvidence) excludesRepair() bool {
	return e.markerIntact && !e.reported && !e.logDiscarded
}

// showsRepair reports whether there was one. A volume of release 0.8 without chains may give no evidence either way.
func (e repairEvidence) showsRepair() bool { return e.reported || e.logDiscarded || e.markersShow }

// voidsDigests reports whether the disk may show an earlier state of a chain, which its digests would accept.
//
// The markers never say so: the volume's may be older than a chain, and each chain is judged by its own. A clean end
// proves nothing after xfs_repair -L, since the log may have held a later term of release 0.8, which leaves that record
// alone. It still counts after xfs_admin -U, which replaces only a clean log and leaves the marker intact.
func (e repairEvidence) voidsDigests() bool {
	if e.logDiscarded && (e.reported || !e.markerIntact) {
		return true
	}
	return (e.reported || e.logDiscarded) && !e.endedCleanly
}

// OpenChains claims the volume and opens its chains. Nothing else uses the volume yet.
func (cl *Claim) OpenChains(host chain.Host) error {
	previous, ownerErr := readOwner(cl.fs, ownerAttribute)
	if err := cl.checkOwner(previous, ownerErr); err != nil {
		return err
	}
	logDiscarded, logErr := cl.fs.LogDiscarded(cl.opts.CleanLog)
	e := repairEvidence{
		reported: cl.opts.Repaired, logDiscarded: logDiscarded, markerIntact: chain.IsMarkedUnrepaired(cl.fs),
	}
	if err := cl.markForNode(previous); err != nil { // it changes the volume, so it follows LogDiscarded
		return err
	}
	var restoreErr error
	if !e.excludesRepair() && (cl.fs.Type() == filesystem.XFS || e.reported) { // ext4 has no marker, and no snapshots
		restoreErr = chain.Retry(cl.vol.Snapshots.RestoreHiddenFiles)
	}
	var err error
	if cl.vol.Chains, err = chain.Open(cl.fs, host); err != nil {
		return err
	}
	if ownerErr != nil && !errors.Is(ownerErr, ErrForeign) && !cl.vol.Chains.Empty() {
		return ownerErr // a failed read must not lose the token
	}
	if logErr != nil && cl.dependsOnLog() {
		return logErr
	}
	cl.fs.UseSeals(cl.vol)
	if !e.excludesRepair() && !e.showsRepair() {
		e.markersShow = cl.vol.Chains.ShowsRepair()
	}
	e.endedCleanly = cl.vol.Chains.EndedCleanly(previous.generation)
	if e.showsRepair() {
		if restoreErr != nil {
			cl.vol.Chains.Freeze()
		}
		restoreErr = errors.Join(restoreErr, cl.vol.Chains.RelinkStubs(catalog.StubFolders()...))
	}
	_ = cl.vol.Snapshots.CarrySeals(previous.knownEpoch(), cl.term.Epoch()) // they count in this term all the same
	if err := cl.claimVolume(previous, e.voidsDigests()); err != nil {
		return err
	}
	if e.showsRepair() {
		cl.recoverChains(restoreErr)
	}
	cl.history = mountHistory{previous: previous, repaired: e.showsRepair(), marked: e.excludesRepair()}
	err = cl.vol.Chains.Begin()
	cl.chainsBegun = err == nil
	return err
}

// dependsOnLog reports whether the volume may have snapshots that are wrong if its log was discarded.
func (cl *Claim) dependsOnLog() bool {
	unfinished, err := cl.vol.Snapshots.UnfinishedNames()
	return err != nil || len(unfinished) > 0 || !cl.vol.Chains.Empty()
}

// recoverChains follows a repair. A failure leaves the images usable.
func (cl *Claim) recoverChains(restoreErr error) {
	began := time.Now()
	err := cl.vol.Chains.Recover()
	// This restores the stubs that only their chains have kept.
	if lastErr := chain.Retry(cl.vol.Snapshots.RestoreHiddenFiles); lastErr != nil {
		cl.vol.Chains.Freeze()
		restoreErr = lastErr
	}
	if err = errors.Join(err, restoreErr); err != nil {
		cl.vol.Log.Error("cannot recover all snapshots after the repair", "device", cl.vol.Dev.Path, "err", err)
		return
	}
	cl.vol.Log.Info("snapshots validated after a repair", "device", cl.vol.Dev.Path, "took", time.Since(began))
}

// PrepareForRepair precedes a Handover that a repair may follow. Until ctx ends, a handover records the digests of
// all chains, so that their snapshots can be validated. Images stay in use while this call reads the extent maps.
func (cl *Claim) PrepareForRepair(ctx context.Context) (err error) {
	if err := cl.term.Enter(); err != nil {
		return err
	}
	defer cl.term.Exit(&err)
	cl.repairFollows.Store(true)
	context.AfterFunc(ctx, func() { cl.repairFollows.Store(false) })
	return filesystem.AsReadError(cl.vol.Chains.PrepareForRepair(ctx)) // it may concern one chain alone
}

const (
	// handoverExtents bounds the extents that are digested while hosts wait for the next term. They take about 50 ms.
	handoverExtents = 1 << 17
	// extentsPerFile is the cost of a file without extents, in extents.
	extentsPerFile = 256
	// maxDigestTime bounds the digests if no host waits, or a repair follows.
	maxDigestTime = 10 * time.Second
)

// EndChains records the clean end of a term whose calls and Writers have ended. A chain that gets no digest costs
// nothing unless a repair follows. inUse means that hosts wait for the next term.
func (cl *Claim) EndChains(ctx context.Context, inUse bool) {
	if !cl.chainsBegun || cl.term.IsDown() {
		return
	}
	limit := maxDigestTime
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2) // the unmount needs the rest
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	hurry, budget := inUse && !cl.repairFollows.Load(), handoverExtents
	admit := func(f *os.File) bool {
		n, err := filesystem.MappedExtents(f)
		if hurry && budget < extentsPerFile {
			cancel()
		}
		if err != nil || hurry && n+extentsPerFile > budget || !cl.maps.Has(f) {
			return false
		}
		budget -= n + extentsPerFile
		return true
	}
	if err := cl.vol.Chains.End(chain.DigestPolicy{Admit: admit, Step: ctx.Err}); err != nil && ctx.Err() == nil {
		cl.vol.Log.Warn("cannot record the digests of snapshots: a repair would leave them unverified",
			"device", cl.vol.Dev.Path, "err", err)
	}
}
