package points

import (
	"context"
	"math"
	"path"
	"slices"
	"strings"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/snapshot"
	"lunar/appliance/service/transfer"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/memory"
)

// Deps holds the arguments of NewStore.
type Deps struct {
	DB       *cluster.DB
	Events   *events.Recorder
	Volumes  *volumes.Table
	Hooks    *snapshot.HookService
	Setups   *setup.Service
	Targets  *export.Service
	Sessions *export.SessionList

	Transfers   *transfer.Service
	Coordinator func(*volumes.Volume) *coordinator.Parts // nil unless it is on this node
}

// Store gives a node the points of all replicas. It remembers their manifests, which never change.
type Store struct {
	deps Deps

	mu        sync.Mutex
	summaries map[string]map[protocol.ImageID]*pointSummary // by the replica's ID, and that of the manifest's file
}

// NewStore returns a Store. It starts no goroutine.
func NewStore(d Deps) *Store {
	return &Store{deps: d, summaries: map[string]map[protocol.ImageID]*pointSummary{}}
}

// TestFolder has the test clones of a volume's replicas. It is never replicated.
const TestFolder = "replica-test"

// Group says which images a replica has at this site.
type Group struct {
	ID, Name string
	VolumeID string
	Folder   string   // comes before each path at this site; may be empty
	Sources  []string // folders and images below Folder; none, or "", means all
	NoHooks  bool

	NewIdentity bool     // a promotion gives the disks new identities
	Suspect     []string // the keys of the images whose base is not trusted
	Pinned      []string // Stored of the points in which an image that returns may be found
	Joining     Joining
}

// Covers reports whether an image at that path below Folder belongs to the group.
func (g *Group) Covers(relative string) bool {
	return isReplicable(relative) && isReplicable(g.pathOf(relative)) && inSources(relative, g.Sources)
}

func (g *Group) pathOf(relative string) string { return path.Join(g.Folder, relative) }

// relative is the inverse of pathOf. It reports whether the image belongs to the group.
func (g *Group) relative(at string) (relative string, ok bool) {
	if relative, ok = at, true; g.Folder != "" {
		relative, ok = strings.CutPrefix(at, path.Clean(g.Folder)+"/")
	}
	return relative, ok && g.Covers(relative)
}

// own returns the path of one of the replica's own files.
func (g *Group) own(names ...string) string {
	return path.Join(protocol.ReplicaFolder, g.ID, path.Join(names...))
}

func isReplicable(at string) bool {
	return filesystem.CheckPath(at) == nil && !images.IsReserved(at) && !images.IsWithin(at, TestFolder)
}

func inSources(at string, sources []string) bool {
	has := func(source string) bool { return source == "" || images.IsWithin(at, source) }
	return len(sources) == 0 || slices.ContainsFunc(sources, has)
}

// Replica acts on the volume of one replica. It implements roles.Volume, but for Receive and Seal, whose
// sessions the caller owns. It has no state, and its errors are those of package api.
type Replica struct {
	Group
	Current func(context.Context) (Group, error) // reads Group anew, which follows renames; may be nil
	Urgent  bool                                 // its point belongs to a planned failover
	store   *Store
}

// urgentBuffers is the budget for the buffers of all urgent points. Windows borrow half of it, and count each buffer
// twice, which leaves enough for all connections of one point.
var urgentBuffers = memory.NewBudget(512 << 20)

// Memory returns the budget for the buffers of the replica's transfer. An urgent one does not depend on other jobs,
// since hosts wait for it.
func (r *Replica) Memory() *memory.Budget {
	if r.Urgent {
		return urgentBuffers
	}
	return memory.Jobs()
}

// listMemory returns the budget for the lists of a point. An urgent one has no limit, since a first copy may keep the
// node's budget for days.
func (r *Replica) listMemory() *memory.Budget {
	if r.Urgent {
		return memory.NewBudget(math.MaxInt64)
	}
	return memory.Jobs()
}

// Replica returns the replica of a group.
func (st *Store) Replica(g Group) *Replica { return &Replica{Group: g, store: st} }

// groupVolume is a Replica whose volume is online. It does not borrow the attachment, since its work may
// take hours and calls other borrowers: when the volume goes offline, the calls of io fail.
type groupVolume struct {
	groupFiles
	deps   *Deps
	volume *volumes.Volume
}

func (r *Replica) onVolume(call func(*groupVolume) error) error {
	g := &groupVolume{groupFiles: groupFiles{Replica: r}, deps: &r.store.deps}
	if !keyForm.MatchString(r.ID) {
		return api.Errorf(api.Invalid, "%.40q is no replica's ID", r.ID)
	}
	if g.volume = g.deps.Volumes.ByID(r.VolumeID); g.volume == nil {
		return api.Errorf(api.Unavailable, "the volume of replica %s is not in the cluster", r.Name)
	}
	err := g.deps.Volumes.With(g.volume.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		g.att, g.io = att, att.IO
		return nil
	})
	if err != nil {
		return err
	}
	return operation.APIError(call(g))
}

// resultOn is onVolume for a call that has a result.
func resultOn[T any](r *Replica, call func(*groupVolume) (T, error)) (out T, err error) {
	err = r.onVolume(func(g *groupVolume) (err error) {
		out, err = call(g)
		return err
	})
	return out, err
}

// SectorSize returns that of the volume, in bytes.
func (r *Replica) SectorSize() (int, error) {
	return resultOn(r, func(g *groupVolume) (int, error) { return g.sectorSize(), nil })
}

// CheckVolume refuses a volume that cannot keep points.
func (r *Replica) CheckVolume() error { return r.onVolume((*groupVolume).checkVolume) }

func (g *groupVolume) checkVolume() error {
	if record := g.volume.Record(); !record.Abilities().Snapshots {
		return api.Errorf(api.Refused, "volume %s uses %s, which does not support snapshots",
			record.Name, record.FileSystem).
			WithHint("a replica needs a volume with XFS at both sites")
	}
	return nil
}

// withBuffer reads or writes the data of an image within the transfers' share of the buffer pool. The replica's own
// small files stay outside the share, so that listing or deleting points never waits for a transfer.
func (g *groupVolume) withBuffer(ctx context.Context, n int, move func() (int, error)) error {
	return g.deps.Transfers.WithBuffer(ctx, g.volume, n, move)
}

func (g *groupVolume) imageName(at string) string { return g.volume.Name() + "/" + at }

func (g *groupVolume) recordWarning(ctx context.Context, text string) {
	g.deps.Events.Record(ctx,
		records.Event{Kind: "replica.warning", Volume: g.volume.Name(), Text: "replica " + g.Name + ": " + text})
}
