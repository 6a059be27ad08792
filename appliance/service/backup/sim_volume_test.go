package backup

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/setup"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

const simBlock = 4096

// simImage is an image, or its copy in a snapshot. Its content is never changed, only replaced.
type simImage struct {
	protocol.Snapshot
	number  int // tells the images of a simulation apart
	content []byte
	broken  bool // its snapshots cannot be read
}

// simCluster is a cluster with one volume. It implements runSource and AlertRegistry.
type simCluster struct {
	sim    *backupSimulation
	id     string
	images []simImage
	kept   []simImage // in snapshots
	alerts map[string]bool

	faults *simFaults // of the command that is under way
	run    *backupRun
}

// clone returns another cluster with a copy of the volume.
func (c *simCluster) clone() *simCluster {
	return &simCluster{sim: c.sim, id: fmt.Sprint("c", c.sim.next()), images: slices.Clone(c.images),
		kept: slices.Clone(c.kept), alerts: map[string]bool{}}
}

// name gives an image a path that none has had.
func (c *simCluster) name(im *simImage) {
	old := im.Path
	im.Path = fmt.Sprint("i", c.sim.next())
	c.sim.numbers[im.Path] = im.number
	for i := range c.kept {
		if c.kept[i].Path == old {
			c.kept[i].Path = im.Path
		}
	}
}

func (c *simCluster) create() {
	im := simImage{number: c.sim.next(), content: make([]byte, 2*simBlock)}
	im.ID = protocol.ImageID(c.sim.next())
	if c.sim.clones && len(c.images) > 0 {
		im.content = c.images[0].content
	}
	c.name(&im)
	c.images = append(c.images, im)
}

// change does what hosts and users do between two commands.
func (c *simCluster) change() {
	random := c.sim.random
	for i := range c.images {
		im := &c.images[i]
		im.content, im.broken = slices.Clone(im.content), false
		im.content[random.IntN(len(im.content))]++
	}
	at := random.IntN(len(c.images))
	switch im := &c.images[at]; random.IntN(16) {
	case 0:
		c.name(im)
	case 1:
		im.content = slices.Concat(im.content, make([]byte, simBlock))[:(1+random.IntN(2))*simBlock]
	case 2, 3:
		im.broken = true
	case 4:
		if len(c.images) > 1 {
			c.kept = slices.DeleteFunc(c.kept, func(s simImage) bool { return s.number == im.number })
			c.images = slices.Delete(c.images, at, at+1)
		}
	case 5:
		if len(c.images) < 3 {
			c.create()
		}
	}
}

func (c *simCluster) alive() error {
	if c.faults.dead() {
		return errFault
	}
	return nil
}

func (c *simCluster) imagePaths(context.Context) ([]string, error) { return nil, nil }

func (c *simCluster) liveIDs(context.Context) (map[string]uint64, error) {
	ids := map[string]uint64{}
	for _, im := range c.images {
		ids[im.Path] = uint64(im.ID)
	}
	return ids, c.alive()
}

func (c *simCluster) takeSnapshot(context.Context) (taken takenSnapshot, err error) {
	if err := c.faults.step(); err != nil {
		return taken, err
	}
	at := time.Now().UnixNano() + int64(c.sim.next())
	for _, im := range c.images {
		im.Name, im.Taken, im.Size = c.run.record.Snapshot, at, int64(len(im.content))
		im.ID = protocol.ImageID(c.sim.next())
		c.kept, taken.paths = append(c.kept, im), append(taken.paths, im.Path)
		c.sim.contents[copyID{at, im.number}] = im.content
	}
	return taken, nil
}

func (c *simCluster) snapshots(_ context.Context, match func(string) bool) (all []protocol.Snapshot, err error) {
	for _, s := range c.kept {
		if match(s.Name) {
			all = append(all, s.Snapshot)
		}
	}
	return all, c.alive()
}

func (c *simCluster) deleteListed(_ context.Context, gone protocol.Snapshot, whole bool) error {
	if err := c.faults.step(); err != nil {
		return err
	}
	isIt := func(s simImage) bool { return s.Name == gone.Name && (whole || s.Path == gone.Path) }
	c.kept = slices.DeleteFunc(c.kept, isIt)
	return nil
}

func (c *simCluster) addDeparted(context.Context, *setup.Description, setup.Parts, *archive.Writer, string) error {
	return nil
}

func (c *simCluster) captureSetup(
	_ context.Context, parts setup.Parts, _ func(string) bool,
) (*setup.Description, error) {
	if parts&setup.Secrets != 0 && c.sim.encrypting == nil {
		c.sim.failf("secrets are written into a plain folder")
	}
	return &setup.Description{Version: 1}, c.faults.step()
}

// sample makes all images of a simulation with clones look related.
func (c *simCluster) sample(context.Context, protocol.Snapshot) (s layout.Sample, _ error) {
	if c.sim.clones {
		s.Add(layout.Extent{Len: 4 * simBlock, State: layout.Shared})
	}
	return s, c.alive()
}

func (c *simCluster) newReader(string, int64) snapshotReader { return &simReader{cluster: c} }

func (c *simCluster) Raise(_ context.Context, p api.Problem) {
	if c.alive() == nil {
		c.alerts[p.Key] = true
	}
}

func (c *simCluster) Resolve(_ context.Context, key string) {
	if c.alive() == nil {
		delete(c.alerts, key)
	}
}

func (c *simCluster) Keys(context.Context) ([]string, error) {
	return slices.Sorted(maps.Keys(c.alerts)), c.alive()
}

// simReader implements snapshotReader.
type simReader struct {
	cluster *simCluster
	content []byte
}

func (r *simReader) open(_ context.Context, s, base protocol.Snapshot) (m coordinator.SnapshotMap, err error) {
	var before []byte
	for _, im := range r.cluster.kept {
		switch {
		case im.ID == base.ID:
			before = im.content
		case im.ID == s.ID && im.broken:
			return m, errFault
		case im.ID == s.ID:
			r.content = im.content
		}
	}
	for off := 0; off < len(r.content); off += simBlock {
		block, where := r.content[off:off+simBlock], layout.Range{Off: int64(off), Len: simBlock}
		if slices.Max(block) > 0 {
			m.Data = append(m.Data, coordinator.Change{Range: where})
		}
		if off >= len(before) || !bytes.Equal(block, before[off:off+simBlock]) {
			m.Changes = append(m.Changes, coordinator.Change{Range: where})
		}
	}
	return m, r.cluster.alive()
}

func (r *simReader) readAt(_ context.Context, p []byte, off int64) error {
	copy(p, r.content[off:])
	return nil
}

func (r *simReader) close(context.Context) error { return nil }
