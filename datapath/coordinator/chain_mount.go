package coordinator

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

// mountHistory is what Open has learned about the time before its term.
type mountHistory struct {
	previous volumeOwner
	repaired bool
	marked   bool // the volume's repair marker is set; guarded by NamesMu
}

// markVolume sets the volume's repair marker. All that a repair has left without a name has one again by then. The caller
// holds NamesMu, or opens the volume.
func (c *Coordinator) markVolume() error {
	if c.history.marked {
		return nil
	}
	err := c.vol.Chains.MarkVolume()
	c.history.marked = err == nil
	return err
}

// needsMarker reports whether the marker spares the next mount some work, such as the search in lost+found.
func (c *Coordinator) needsMarker() bool {
	if c.history.marked || c.fs.Type() != filesystem.XFS {
		return false
	}
	if c.history.repaired || !c.vol.Chains.Empty() {
		return true
	}
	lost, _ := c.fs.Names(filesystem.LostAndFound) // the next mount tries again
	return len(lost) > 0 && c.fs.ProbeReflink() == nil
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

// openChains claims the volume and opens its chains. Nothing else uses the volume yet.
func (c *Coordinator) openChains() error {
	previous, ownerErr := readOwner(c.fs, ownerAttribute)
	if err := c.checkOwner(previous, ownerErr); err != nil {
		return err
	}
	logDiscarded, logErr := c.fs.LogDiscarded(c.opts.CleanLog)
	e := repairEvidence{
		reported: c.opts.Repaired, logDiscarded: logDiscarded, markerIntact: chain.IsMarkedUnrepaired(c.fs),
	}
	if err := c.markForNode(previous); err != nil { // it changes the volume, so it follows LogDiscarded
		return err
	}
	var restoreErr error
	if !e.excludesRepair() && (c.fs.Type() == filesystem.XFS || e.reported) { // ext4 has no marker, and no snapshots
		restoreErr = chain.Retry(c.vol.Snapshots.RestoreHiddenFiles)
	}
	var err error
	if c.vol.Chains, err = chain.Open(c.fs, chainHost{c}); err != nil {
		return err
	}
	if ownerErr != nil && !errors.Is(ownerErr, ErrForeign) && !c.vol.Chains.Empty() {
		return ownerErr // a failed read must not lose the token
	}
	if logErr != nil && c.dependsOnLog() {
		return logErr
	}
	c.fs.UseSeals(c.vol)
	if !e.excludesRepair() && !e.showsRepair() {
		e.markersShow = c.vol.Chains.ShowsRepair()
	}
	e.endedCleanly = c.vol.Chains.EndedCleanly(previous.generation)
	if e.showsRepair() {
		if restoreErr != nil {
			c.vol.Chains.Freeze()
		}
		restoreErr = errors.Join(restoreErr, c.vol.Chains.RelinkStubs(catalog.StubFolders()...))
	}
	_ = c.vol.Snapshots.CarrySeals(previous.knownEpoch(), c.opts.Epoch) // they count in this term all the same
	if err := c.claimVolume(previous, e.voidsDigests()); err != nil {
		return err
	}
	if e.showsRepair() {
		c.recoverChains(restoreErr)
	}
	c.history = mountHistory{previous: previous, repaired: e.showsRepair(), marked: e.excludesRepair()}
	err = c.vol.Chains.Begin()
	c.chainsBegun = err == nil
	return err
}

// dependsOnLog reports whether the volume may have snapshots that are wrong if its log was discarded.
func (c *Coordinator) dependsOnLog() bool {
	unfinished, err := c.vol.Snapshots.UnfinishedNames()
	return err != nil || len(unfinished) > 0 || !c.vol.Chains.Empty()
}

// recoverChains follows a repair. A failure leaves the images usable.
func (c *Coordinator) recoverChains(restoreErr error) {
	began := time.Now()
	err := c.vol.Chains.Recover()
	// This restores the stubs that only their chains have kept.
	if lastErr := chain.Retry(c.vol.Snapshots.RestoreHiddenFiles); lastErr != nil {
		c.vol.Chains.Freeze()
		restoreErr = lastErr
	}
	if err = errors.Join(err, restoreErr); err != nil {
		c.opts.Log.Error("cannot recover all snapshots after the repair", "device", c.dev.Path, "err", err)
		return
	}
	c.opts.Log.Info("snapshots validated after a repair", "device", c.dev.Path, "took", time.Since(began))
}

// recordSnapshotOrigins lets a recovery find the places of the snapshots that an older release has taken.
func (c *Coordinator) recordSnapshotOrigins(ctx context.Context) {
	if c.term.AwaitBarrier(ctx) != nil {
		return
	}
	_ = c.fs.RecordFixedOrigins()
	names, _ := c.vol.Snapshots.Names() // the next mount tries again
	for _, name := range names {
		if ctx.Err() != nil {
			return
		}
		c.vol.NamesMu.Lock()
		_ = c.vol.Snapshots.RecordOrigins(name)
		c.vol.NamesMu.Unlock()
	}
}

// PrepareForRepair precedes a Handover that a repair may follow. Until ctx ends, a handover records the digests of
// all chains, so that their snapshots can be validated. Images stay in use while this call reads the extent maps.
func (c *Coordinator) PrepareForRepair(ctx context.Context) (err error) {
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Exit(&err)
	c.repairFollows.Store(true)
	context.AfterFunc(ctx, func() { c.repairFollows.Store(false) })
	return filesystem.AsReadError(c.vol.Chains.PrepareForRepair(ctx)) // it may concern one chain alone
}

const (
	// handoverExtents bounds the extents that are digested while hosts wait for the next term. They take about 50 ms.
	handoverExtents = 1 << 17
	// extentsPerFile is the cost of a file without extents, in extents.
	extentsPerFile = 256
	// maxDigestTime bounds the digests if no host waits, or a repair follows.
	maxDigestTime = 10 * time.Second
)

// endChains records the clean end of a term whose calls and Writers have ended. A chain that gets no digest costs
// nothing unless a repair follows.
func (c *Coordinator) endChains(ctx context.Context) {
	if !c.chainsBegun || c.term.IsDown() {
		return
	}
	limit := maxDigestTime
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2) // the unmount needs the rest
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	hurry, budget := c.images.countUsed() > 0 && !c.repairFollows.Load(), handoverExtents
	admit := func(f *os.File) bool {
		n, err := filesystem.MappedExtents(f)
		if hurry && budget < extentsPerFile {
			cancel()
		}
		if err != nil || hurry && n+extentsPerFile > budget || !c.maps.Has(f) {
			return false
		}
		budget -= n + extentsPerFile
		return true
	}
	if err := c.vol.Chains.End(chain.DigestPolicy{Admit: admit, Step: ctx.Err}); err != nil && ctx.Err() == nil {
		c.opts.Log.Warn("cannot record the digests of snapshots: a repair would leave them unverified",
			"device", c.dev.Path, "err", err)
	}
}
