package points

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/replica/stream"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/memory"
)

// transferPlan tells the sender what the receiver's files hold.
type transferPlan struct {
	Point string `json:"point"`           // see planDigest
	Base  string `json:"base,omitempty"`  // the digest of the point of which holdsBase speaks
	Holds string `json:"holds"`           // a letter for each image
	From  int64  `json:"from,omitempty"`  // a checkpoint of package stream
	Round int    `json:"round,omitempty"` // see origins.go
}

// The letters of transferPlan.Holds.
const (
	holdsBase    = 'b'
	holdsNothing = '0'
	holdsUnknown = '?'
	holdsOrigin  = 'o' // from its round on
)

// Outgoing is a point that is being sent.
type Outgoing struct {
	Images     []stream.SourceImage
	From       int64 // the receiver's checkpoint
	RoundsLeft int   // after this round; each needs a new session

	files        *openFiles
	releaseLists func()
}

// Close closes the images. Nothing may read them any more.
func (o *Outgoing) Close(ctx context.Context) error {
	defer o.releaseLists()
	return o.files.closeUnused(ctx)
}

// Send prepares p for the receiver whose Receive has returned plan. It needs the volume's coordinator on this
// node. Where base is nil, gone, unreadable, or not what the receiver has, the two sides compare sums.
func (r *Replica) Send(ctx context.Context, p roles.Point, base *roles.Point, plan json.RawMessage) (*Outgoing, error) {
	return resultOn(r, func(g *groupVolume) (*Outgoing, error) {
		snapshots := g.newSnapshotIndex()
		point, err := g.readWhole(ctx, snapshots, p.Stored)
		if err != nil {
			return nil, err
		}
		var far transferPlan
		if json.Unmarshal(plan, &far) != nil || far.Point != point.planDigest(far.Holds) ||
			len(far.Holds) != len(point.Images) || far.Round < 0 ||
			strings.Trim(far.Holds, string([]byte{holdsBase, holdsNothing, holdsUnknown, holdsOrigin})) != "" {
			return nil, api.Errorf(api.Invalid, "the other site's response does not match point %s", p.Name())
		}
		older, err := g.readBase(ctx, snapshots, base)
		if err != nil {
			return nil, err
		}
		if older != nil && older.digest() != far.Base {
			older = nil
		}
		rounds, last := point.rounds(far.Holds)
		out := &Outgoing{From: far.From, RoundsLeft: max(0, last-far.Round), files: newOpenFiles(g.io, false)}
		out.releaseLists, err = r.listMemory().Keep(ctx, func(kept *memory.Reservation) (err error) {
			out.Images, err = g.newMapper(point, older).mapRound(ctx, far, rounds, kept.Grow)
			return err
		})
		if err != nil {
			return nil, err
		}
		for i, f := range point.files {
			out.Images[i].Source = &snapshotSource{g, out.files, f}
		}
		return out, nil
	})
}

// mapRound returns all images of the point, without their Source. It calls reserve as the sum of their lists grows.
func (m *pointMapper) mapRound(
	ctx context.Context, far transferPlan, rounds []int, reserve func(total int64) error,
) (images []stream.SourceImage, err error) {
	var total int64
	for i, f := range m.point.files {
		im := stream.SourceImage{Key: m.point.Images[i].Key, Size: f.Size, Basis: stream.Base} // without changes
		if rounds[i] == far.Round {
			if im, err = m.source(ctx, i, far.Holds[i]); err != nil {
				return nil, err
			}
		}
		total += im.Map.Memory()
		if err := reserve(total); err != nil {
			return nil, err
		}
		images = append(images, im)
	}
	return images, nil
}

// Difference returns the bytes of data that p has and base, which may be nil, has not. It needs the coordinator too.
func (r *Replica) Difference(ctx context.Context, p roles.Point, base *roles.Point) (int64, error) {
	return resultOn(r, func(g *groupVolume) (sum int64, err error) {
		snapshots := g.newSnapshotIndex()
		point, err := g.readWhole(ctx, snapshots, p.Stored)
		if err != nil {
			return 0, err
		}
		older, err := g.readBase(ctx, snapshots, base)
		if err != nil {
			return 0, err
		}
		mapper := g.newMapper(point, older)
		for i := range point.Images {
			holds := byte(holdsBase)
			if mapper.baseFiles[point.Images[i].Key].ID == 0 {
				holds = holdsOrigin
			}
			im, err := mapper.source(ctx, i, holds)
			if err != nil {
				return 0, err
			}
			if im.Basis == stream.Unknown {
				im.Map.Changes = im.Map.Data
			}
			sum += commonBytes(im.Map.Changes, im.Map.Data)
		}
		return sum, nil
	})
}

// commonBytes counts what two ordered lists of ranges both cover.
func commonBytes(a, b []coordinator.Change) int64 {
	return coordinator.RangesOf(a).Intersect(coordinator.RangesOf(b)).Bytes()
}

// pointMapper works out how the images of a point travel.
type pointMapper struct {
	*groupVolume
	point, base *wholePoint
	baseFiles   map[string]protocol.Snapshot
	baseIndex   map[string]int
	origins     []int
}

// newMapper accepts a nil base.
func (g *groupVolume) newMapper(point, base *wholePoint) *pointMapper {
	base = cmp.Or(base, &wholePoint{storedPoint: &storedPoint{}})
	return &pointMapper{g, point, base, base.filesByKey(), base.indexByKey(), point.usableOrigins()}
}

func (m *pointMapper) source(ctx context.Context, i int, holds byte) (im stream.SourceImage, err error) {
	f, now := m.point.files[i], &m.point.Images[i]
	im = stream.SourceImage{Key: now.Key, Size: f.Size}
	var before pointImage
	held := m.baseFiles[im.Key]
	if holds == holdsOrigin && m.origins[i] >= 0 {
		holds = holdsBase
		held, before = m.point.files[m.origins[i]], m.point.Images[m.origins[i]]
	} else if held.ID != 0 {
		before = m.base.Images[m.baseIndex[im.Key]]
	}
	if im.Basis, im.Map, err = m.mapImage(ctx, f, held, holds); err != nil {
		return im, err
	}
	if im.Basis != stream.Base {
		before = pointImage{}
	} else if isMostlyRewritten(now, im.Map) {
		im.Basis = stream.Similar
	}
	if im.Basis != stream.Empty && before.Pending+now.Pending > 0 { // a map of changes lacks the unchanged data
		_, whole, err := m.mapImage(ctx, f, protocol.Snapshot{}, holdsNothing)
		if err != nil {
			return im, err
		}
		im.Map.Data = whole.Data
	}
	limitToCopied(&im, &before, now)
	return im, nil
}

// isMostlyRewritten reports whether new blocks may hold old content, as after a restore or a defragmentation.
func isMostlyRewritten(im *pointImage, m coordinator.SnapshotMap) bool {
	overwritten := slices.DeleteFunc(slices.Clone(m.Changes), func(c coordinator.Change) bool { return c.New })
	return 2*commonBytes(overwritten, m.Data) > min(im.Used, im.Size)
}

// readBase returns nil if there is no base, or it is lost.
func (g *groupVolume) readBase(ctx context.Context, snapshots *snapshotIndex, base *roles.Point) (*wholePoint, error) {
	if base == nil {
		return nil, nil
	}
	p, err := g.readWhole(ctx, snapshots, base.Stored)
	if isLost(err) {
		return nil, nil
	}
	return p, err
}

// filesByKey omits the images of which the point has nothing yet.
func (p *wholePoint) filesByKey() map[string]protocol.Snapshot {
	files := make(map[string]protocol.Snapshot, len(p.files))
	for i, f := range p.files {
		if im := &p.Images[i]; im.Pending == 0 || im.copied() > 0 {
			files[im.Key] = f
		}
	}
	return files
}

func (g *groupVolume) mapImage(
	ctx context.Context, f, base protocol.Snapshot, holds byte,
) (basis stream.Basis, m coordinator.SnapshotMap, err error) {
	c := g.deps.Coordinator(g.volume)
	if c == nil {
		return basis, m, api.Errorf(api.Unavailable, "this node no longer coordinates volume %s", g.volume.Name())
	}
	if holds == holdsBase && base.Name != "" {
		m, err = c.Comparer.MapChanges(ctx, f, base)
		if !errors.Is(err, coordinator.ErrUnusableBase) {
			return stream.Base, m, err
		}
	}
	if basis = stream.Unknown; holds == holdsNothing {
		basis = stream.Empty
	}
	m, err = c.Comparer.MapSnapshot(ctx, f, protocol.Snapshot{})
	return basis, m, err
}

// snapshotSource reads an image of a snapshot.
type snapshotSource struct {
	group *groupVolume
	files *openFiles
	file  protocol.Snapshot
}

// ReadAt implements stream.Source.
func (s *snapshotSource) ReadAt(ctx context.Context, p []byte, off int64) error {
	return operation.APIError(s.read(ctx, p, off))
}

func (s *snapshotSource) read(ctx context.Context, p []byte, off int64) error {
	at := protocol.SnapshotPath(s.file.Name, s.file.Path)
	return s.files.use(ctx, at, func(im *volume.Image) error {
		if im.ID() != s.file.ID {
			return errBroken
		}
		return s.group.withBuffer(ctx, len(p), func() (int, error) { return im.ReadAt(p, off) })
	})
}
