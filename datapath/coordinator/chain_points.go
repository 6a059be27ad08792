package coordinator

import (
	"errors"
	"os"
	"slices"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/protocol"
)

// pendingPoint is one image of a copy-before-write snapshot that is being made.
type pendingPoint struct {
	*chain.Pending
	source protocol.Stat
	stub   *os.File
}

// addPoint makes stub stand for source, which is an image or another stub. It takes both files over.
func (s *snapshotBuilder) addPoint(source *os.File, st protocol.Stat, stub *os.File) error {
	defer func() { _ = source.Close() }()
	p := &pendingPoint{source: st, stub: stub}
	err := catalog.SetIncomplete(stub) // so that nothing takes it for a plain file
	if err == nil {
		p.Pending, err = s.preparePoint(source, st, stub)
	}
	if err != nil {
		return errors.Join(err, stub.Close())
	}
	s.points = append(s.points, p)
	s.made.hasStubs = true
	return nil
}

func (s *snapshotBuilder) preparePoint(source *os.File, st protocol.Stat, stub *os.File) (*chain.Pending, error) {
	c := s.c
	if s.copies {
		view, err := c.vol.Chains.OpenView(source, st) // a conversion needs NamesMu, so it is still a stub
		if err != nil {
			return nil, err
		}
		defer view.Close()
		return view.PrepareCopy(stub)
	}
	if c.vol.Chains.Token() == "" {
		if err := c.changeToken(newToken()); err != nil {
			return nil, err
		}
	}
	var pending *chain.Pending
	err := c.vol.Snapshots.Unsealed(st.ID, func() (err error) { // a new chain links the image, and seals only itself
		pending, err = c.vol.Chains.Prepare(source, stub)
		return err
	})
	return pending, err
}

func (s *snapshotBuilder) recordPoints() error {
	for _, p := range s.points {
		if err := p.Record(); err != nil {
			return catalog.Explain(p.source.Path, "record", err)
		}
	}
	return nil
}

// releasePoints follows the snapshot's naming, or the removal of its staging folder.
func (s *snapshotBuilder) releasePoints() {
	for _, p := range s.points {
		_ = p.stub.Close()
		p.Release()
	}
	s.points = nil
}

// pointExclusive returns the space of a point, or 0 if another snapshot of the same instant holds it too.
func (c *Coordinator) pointExclusive(stub protocol.ImageID) (int64, error) {
	h, err := c.vol.Chains.Holding(stub)
	if err != nil || len(h.Stubs) > 1 {
		return 0, err
	}
	return h.Bytes, nil
}

// findExclusivePoint returns errFoundExclusive if a stub among the images has space of its own, and else the plain files.
func (c *Coordinator) findExclusivePoint(images []protocol.Snapshot) (plain []protocol.Snapshot, err error) {
	for _, s := range c.vol.ExaminePoints(images) {
		if !s.CopyBeforeWrite {
			plain = append(plain, s)
			continue
		}
		if _, known := c.vol.Chains.ChainOf(s.ID); !known && s.Damaged == "" {
			return nil, errFoundExclusive // it could not be examined
		}
		n, err := c.pointExclusive(s.ID)
		if err != nil {
			return nil, err
		}
		if n > 0 {
			return nil, errFoundExclusive
		}
	}
	return plain, nil
}

// countPoints adds the space of the groups' points to the result, and reports whether there are any.
func (scan *spaceScan) countPoints(groups map[string][]protocol.Snapshot) (found bool, err error) {
	counted := map[protocol.ImageID]bool{}
	for name, group := range groups {
		scan.held.Alone[name] += 0 // a missing group would mean that it was not measured
		for _, s := range group {
			if !s.CopyBeforeWrite || counted[s.ID] {
				continue
			}
			found = true
			h, err := scan.c.vol.Chains.Holding(s.ID)
			if err != nil {
				return found, err
			}
			for _, stub := range h.Stubs {
				counted[stub] = true
			}
			scan.held.Total += h.Bytes
			if !slices.ContainsFunc(h.Stubs, func(stub protocol.ImageID) bool { return scan.held.groupOf[stub] != name }) {
				scan.held.Alone[name] += h.Bytes
			}
		}
	}
	return found, nil
}

// withoutChainLink hides the link that an image's chain has to it.
func (c *Coordinator) withoutChainLink(f protocol.File) protocol.File {
	if f.Links > 1 && c.vol.Chains.Has(f.ID) {
		f.Links--
	}
	return f
}
