package points

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// workAttribute, on a work folder, has its workState.
const workAttribute = "user.lunar.work"

// workState says what the files of a work folder hold. It is zero while that is in doubt.
type workState struct {
	Equals string       `json:"equals,omitempty"` // the digest of a point whose images equal the files of their keys
	Toward transferPlan `json:"toward,omitzero"`  // or the transfer that they are in
}

// workFolder has the files of one session. The next session renames it, which the coordinator refuses while
// one of them is open on any node. So a session that is late cannot write into a later point.
type workFolder struct {
	*groupVolume
	at    string
	id    protocol.ImageID
	state workState
}

// takeWork takes over the folder of the last session, or makes one.
func (g *groupVolume) takeWork(ctx context.Context) (*workFolder, error) {
	folders, err := g.ownFolders(ctx, workPrefix)
	if err != nil {
		return nil, err
	}
	var last protocol.File
	for _, f := range folders { // a late session may have made its folder again
		if _, err := g.io.Attribute(ctx, f.Path, workAttribute); err == nil || last.ID == 0 {
			last = f
		}
	}
	w := &workFolder{groupVolume: g, at: g.own(workPrefix + store.NewID()), id: last.ID}
	if last.ID == 0 {
		err = w.create(ctx)
	} else {
		err = w.takeOver(ctx, last.Path)
	}
	if err != nil {
		return nil, err
	}
	g.removeWork(ctx, w.at)
	return w, nil
}

func (w *workFolder) create(ctx context.Context) error {
	if err := w.makeFolder(ctx, w.at, privateFolder); err != nil {
		return err
	}
	f, err := w.io.File(ctx, w.at)
	w.id = f.ID
	return err
}

func (w *workFolder) takeOver(ctx context.Context, from string) error {
	err := w.io.MoveFile(ctx, from, w.id, w.at, false)
	if errors.Is(err, coordinator.ErrInUse) {
		return api.Errorf(api.Busy, "another node is still receiving replica %s", w.Name)
	}
	if err != nil {
		return err
	}
	value, err := w.io.Attribute(ctx, w.at, workAttribute) // only now can it change no more
	if err != nil && !errors.Is(err, unix.ENODATA) {
		return err
	}
	if json.Unmarshal(value, &w.state) != nil {
		w.state = workState{}
	}
	return nil
}

// removeWork removes all work folders but one. A failure leaves them to the next point.
func (g *groupFiles) removeWork(ctx context.Context, except string) {
	folders, _ := g.ownFolders(ctx, workPrefix)
	for _, f := range folders {
		if f.Path == except {
			continue
		}
		from := f.Path
		f.Path = g.own(workPrefix + store.NewID())
		if g.io.MoveFile(ctx, from, f.ID, f.Path, false) == nil {
			_ = g.removeTree(ctx, &f)
		}
	}
}

// setState fails if another session has the folder.
func (w *workFolder) setState(ctx context.Context, s workState) error {
	value, err := json.Marshal(s)
	if err == nil {
		err = w.io.ChangeAttribute(ctx, w.at, w.id, protocol.AttributeChange{Name: workAttribute, Value: value})
	}
	if isAbsent(err) {
		return errSuperseded
	}
	return err
}

var errSuperseded = api.Errorf(api.Failed, "the transfer has ended, or was superseded by another transfer")

// workPreparation gives a work folder a file for each image of a manifest.
type workPreparation struct {
	*workFolder
	manifest     *pointManifest
	snapshots    *snapshotIndex
	files, seeds map[string]protocol.File // by name

	base    map[string]protocol.Snapshot // by key
	isBase  bool                         // the files equal those of base
	similar map[string]protocol.Snapshot // by key, for the images that base lacks
	origins []int                        // see usableOrigins
}

// prepare returns the plan of the transfer, which it has stored. The files then have whole sectors.
func (w *workFolder) prepare(ctx context.Context, m *pointManifest, base *roles.Point) (plan transferPlan, err error) {
	p := &workPreparation{workFolder: w, manifest: m, snapshots: w.newSnapshotIndex(), origins: m.usableOrigins()}
	if p.files, err = w.entries(ctx, w.at); err != nil {
		return plan, err
	}
	if p.seeds, err = w.entries(ctx, w.own(seedFolder)); err != nil {
		return plan, err
	}
	if plan = w.state.Toward; !p.canContinue() {
		if plan, err = p.begin(ctx, base); err != nil {
			return plan, err
		}
		if err := w.setState(ctx, workState{Toward: plan}); err != nil {
			return plan, err
		}
	} else if plan, err = p.nextRound(ctx, plan); err != nil {
		return plan, err
	}
	for i := range m.Images {
		im := &m.Images[i]
		if size := w.wholeSectors(im.Size); p.files[im.Key].Size != size {
			if err := w.io.Resize(ctx, path.Join(w.at, im.Key), size, true); err != nil {
				return plan, err
			}
		}
	}
	return plan, nil
}

// canContinue reports whether the files are in a transfer of this point, and no seed has come since.
func (p *workPreparation) canContinue() bool {
	plan := p.state.Toward
	if plan.Point != p.manifest.planDigest(plan.Holds) || len(plan.Holds) != len(p.manifest.Images) {
		return false
	}
	for i := range p.manifest.Images {
		im := &p.manifest.Images[i]
		if plan.Holds[i] != holdsUnknown && slices.Contains(p.Suspect, im.Key) {
			return false
		}
		if p.files[im.Key].ID == 0 || plan.Holds[i] != holdsBase && p.seeds[seedName(im.path())].ID != 0 {
			return false
		}
	}
	return true
}

// begin fills the folder for a new transfer. If it is cut off, the next call keeps the clones that it has made.
func (p *workPreparation) begin(ctx context.Context, base *roles.Point) (plan transferPlan, err error) {
	common, err := p.readBase(ctx, p.snapshots, base)
	if err != nil {
		return plan, err
	}
	if common != nil {
		plan.Base, p.base = common.digest(), common.filesByKey()
		p.isBase = p.state.Equals == plan.Base
	}
	if err := p.findSimilar(ctx); err != nil {
		return plan, err
	}
	if err := p.clearOut(ctx, plan.Base); err != nil {
		return plan, err
	}
	if _, err := p.room(ctx, p.newBytes()); err != nil {
		return plan, err
	}
	holds := make([]byte, len(p.manifest.Images))
	for i := range holds {
		if holds[i], err = p.fill(ctx, &p.manifest.Images[i]); err != nil {
			return plan, err
		}
		if slices.Contains(p.Suspect, p.manifest.Images[i].Key) {
			holds[i] = holdsUnknown
		} else if holds[i] == holdsNothing && p.origins[i] >= 0 && p.manifest.Images[i].copied() > 0 {
			holds[i] = holdsOrigin
		}
	}
	plan.Holds = string(holds)
	plan.Point = p.manifest.planDigest(plan.Holds)
	return plan, nil
}

// clearOut removes the files that are of no use, so that the rest equal the base where it has their keys.
func (p *workPreparation) clearOut(ctx context.Context, base string) error {
	if !p.isBase {
		if err := p.setState(ctx, workState{}); err != nil {
			return err
		}
	}
	wanted := p.manifest.indexByKey()
	for key, f := range p.files {
		if _, ok := wanted[key]; ok && p.isWorthKeeping(key) {
			continue
		}
		if err := p.removeTree(ctx, &f); err != nil {
			return err
		}
		delete(p.files, key)
	}
	if p.isBase || base == "" {
		return nil
	}
	return p.setState(ctx, workState{Equals: base})
}

// isWorthKeeping reports whether a file equals that of the base, or has data where there is no base.
func (p *workPreparation) isWorthKeeping(key string) bool {
	if base := p.base[key]; base.ID != 0 {
		return p.isBase && p.files[key].Size == base.Size
	}
	return p.files[key].Used > 0
}

// findSimilar looks for the images that the base lacks: in the newest whole point if there is no base, and then in the
// pinned points.
func (p *workPreparation) findSimilar(ctx context.Context) error {
	p.similar = map[string]protocol.Snapshot{}
	all, err := p.newestFirst(ctx)
	if err != nil {
		return err
	}
	lacking := func(im pointImage) bool { return cmp.Or(p.base[im.Key].ID, p.similar[im.Key].ID) == 0 }
	onlyPinned := p.base != nil
	for _, stored := range all {
		if onlyPinned && !slices.Contains(p.Pinned, stored) || !slices.ContainsFunc(p.manifest.Images, lacking) {
			continue
		}
		other, err := p.readWhole(ctx, p.snapshots, stored)
		if isLost(err) {
			continue
		}
		if err != nil {
			return err
		}
		byKey, byPath := other.filesByKey(), map[string]protocol.Snapshot{}
		for i := range other.Images {
			byPath[other.Images[i].path()] = byKey[other.Images[i].Key]
		}
		for i := range p.manifest.Images {
			im := &p.manifest.Images[i]
			p.similar[im.Key] = cmp.Or(p.similar[im.Key], byKey[im.Key], byPath[im.path()])
		}
		onlyPinned = true
	}
	return nil
}

// newBytes estimates the space of the images of which this site has nothing. What a thick image or a clone
// takes says nothing about its own data.
func (p *workPreparation) newBytes() (sum int64) {
	for i := range p.manifest.Images {
		im := &p.manifest.Images[i]
		if cmp.Or(p.base[im.Key].ID, p.similar[im.Key].ID, p.files[im.Key].ID, p.seeds[seedName(im.path())].ID) == 0 &&
			!im.Thick && im.Origin == "" {
			sum += min(im.Used, im.Size)
		}
	}
	return sum
}

// fill makes the file of an image, unless it is there, from the best content that this site has.
func (p *workPreparation) fill(ctx context.Context, im *pointImage) (holds byte, err error) {
	at, seed, has := path.Join(p.at, im.Key), p.seeds[seedName(im.path())], p.files[im.Key].ID != 0
	clone := func(s protocol.Snapshot) error {
		p.files[im.Key] = protocol.File{Size: s.Size}
		return p.io.CloneSnapshot(ctx, s.Name, s.Path, at)
	}
	inBase := p.base[im.Key].ID != 0
	if inBase && seed.ID != 0 { // or no transfer of a suspect image would ever continue
		if err := p.removeTree(ctx, &seed); err != nil {
			return 0, err
		}
	}
	switch {
	case inBase && has:
		return holdsBase, nil
	case inBase:
		return holdsBase, clone(p.base[im.Key])
	case seed.ID != 0:
		p.files[im.Key] = seed
		return holdsUnknown, p.io.MoveFile(ctx, seed.Path, seed.ID, at, true)
	case has:
		return holdsUnknown, nil
	case p.similar[im.Key].ID != 0:
		return holdsUnknown, clone(p.similar[im.Key])
	}
	size := p.wholeSectors(im.Size)
	p.files[im.Key] = protocol.File{Size: size}
	return holdsNothing, p.io.Create(ctx, at, protocol.CreateOptions{Size: size})
}
