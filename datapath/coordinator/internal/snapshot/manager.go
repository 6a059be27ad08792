package snapshot

import (
	"context"
	"os"
	"sync"
	"time"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/cleanup"
	"lunar/datapath/coordinator/internal/defrag"
	"lunar/datapath/coordinator/internal/departure"
	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/measure"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/namespace"
	"lunar/datapath/coordinator/internal/owner"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/coordinator/internal/thick"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Options are the parts of the coordinator's options that a Manager uses. They are described there.
type Options struct {
	CopyBeforeWrite func() bool
	Inheritable     func() bool
	FinishDelay     time.Duration
}

// Host knows the open images.
type Host interface {
	IsOpen(id protocol.ImageID) bool
	// Writable returns an open image, or nil if it is closed or belongs to a snapshot.
	Writable(id protocol.ImageID) Image
	// Changing returns the open images at paths that a change holds or waits for.
	Changing(paths []string) []Image
	// AwaitShrinks returns nil if none of the images at paths is being shrunk. Else it waits as RepeatAfter does.
	AwaitShrinks(ctx context.Context, paths []string) error
	// ExcludeCopies keeps out the copies between two images, until end is called.
	ExcludeCopies() (end func())
	// CloneFile makes the empty target a clone of source, which may be open. It releases NamesMu meanwhile.
	CloneFile(ctx context.Context, source, target *os.File) error
}

// Image is an open image. Two values for the same image are equal.
type Image interface {
	Name() string
	// AwaitChanges waits for the changes that have begun.
	AwaitChanges(ctx context.Context) error
	// ChangeAll acquires all of the image and calls first. Unless that fails, it recalls the image, runs fn, and grants
	// the image again.
	ChangeAll(ctx context.Context, first func() error, fn func() (effect.Kind, error)) error
	// StartPoints sets the instant of new points. It is called by the fn of ChangeAll.
	StartPoints(points []*chain.Pending) error
	// KeepTimes makes writes leave the file's times alone, as a seal demands. It is called by the fn of ChangeAll.
	KeepTimes() error
}

// Manager serves the calls on a volume's snapshots. Its methods are safe for concurrent use.
type Manager struct {
	vol          *mounted.Volume
	fs           *filesystem.Mount
	term         *term.Term
	maps         *extentmap.Reader
	clones       *reflink.Registry
	claim        *owner.Claim
	meter        *measure.Meter
	sharing      *cleanup.Sharing
	cleaner      *cleanup.Chains
	reserve      *thick.Reserve
	departures   *departure.Table
	defragmenter *defrag.Defragmenter
	names        *namespace.Namespace
	host         Host
	opts         Options

	unfinished   unfinishedSet
	discarded    []string                        // the unfinished snapshots that Inherit has removed
	reverting    map[protocol.ImageID]*joinCount // guarded by NamesMu
	conversionMu sync.Mutex                      // held while a stub is converted; taken before NamesMu
}

// New returns the Manager of a volume. The caller calls Inherit before any image is opened.
func New(
	vol *mounted.Volume, maps *extentmap.Reader, clones *reflink.Registry, claim *owner.Claim, meter *measure.Meter,
	sharing *cleanup.Sharing, cleaner *cleanup.Chains, reserve *thick.Reserve, departures *departure.Table,
	defragmenter *defrag.Defragmenter, names *namespace.Namespace, host Host, o Options,
) *Manager {
	return &Manager{vol: vol, fs: vol.FS, term: vol.Term, maps: maps, clones: clones, claim: claim, meter: meter,
		sharing: sharing, cleaner: cleaner, reserve: reserve, departures: departures, defragmenter: defragmenter,
		names: names, host: host, opts: o, reverting: map[protocol.ImageID]*joinCount{}}
}

// Close closes the files of the unfinished snapshots, once no call and no background work is left.
func (mgr *Manager) Close() {
	for _, s := range mgr.unfinished.all() {
		s.close()
	}
}
