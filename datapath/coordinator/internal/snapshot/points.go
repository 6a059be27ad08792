package snapshot

import (
	"errors"
	"os"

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
	mgr := s.mgr
	if s.copies {
		view, err := mgr.vol.Chains.OpenView(source, st) // a conversion needs NamesMu, so it is still a stub
		if err != nil {
			return nil, err
		}
		defer view.Close()
		return view.PrepareCopy(stub)
	}
	if mgr.vol.Chains.Token() == "" {
		if err := mgr.claim.SetToken(); err != nil {
			return nil, err
		}
	}
	var pending *chain.Pending
	err := mgr.vol.Snapshots.Unsealed(st.ID, func() (err error) { // a new chain links the image, and seals only itself
		pending, err = mgr.vol.Chains.Prepare(source, stub)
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
