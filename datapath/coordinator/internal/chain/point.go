package chain

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Pending is a point whose snapshot is being made. Its caller calls Start, Record and Release, or only Release.
type Pending struct {
	point  *point
	stub   *os.File
	size   int64
	copied bool // it has the number and the size of an older point
}

// Prepare begins a point of the image base for the empty file stub, and makes the chain if necessary. Calls for one
// image must not overlap. The caller keeps stub open until Record has returned.
func (s *Store) Prepare(base, stub *os.File) (*Pending, error) {
	image, imageErr := filesystem.StatAt(int(base.Fd()), "", "")
	st, err := filesystem.StatAt(int(stub.Fd()), "", "")
	if err := errors.Join(imageErr, err); err != nil {
		return nil, err
	}
	ch, err := s.lockOrCreate(image.ID)
	if err != nil {
		return nil, err
	}
	defer ch.mu.Unlock()
	if err := ch.addMissingFiles(base); err != nil {
		s.host.CleanupDue(ch.id)
		return nil, err
	}
	ch.forgetBaseDigest()
	p := &point{chain: ch, stub: st.ID, number: ch.record.next, pins: 1, examined: true}
	ch.addPoint(p)
	return &Pending{point: p, stub: stub}, nil
}

// addMissingFiles links base and sets the repair marker. The points that lacked either have been marked as damaged,
// earlier in the log. The caller holds mu.
func (ch *chain) addMissingFiles(base *os.File) error {
	if !ch.hasBase {
		if err := ch.link(base, baseName); err != nil {
			return err
		}
		ch.hasBase = true
	}
	if !ch.marked {
		if err := ch.setMarker(); err != nil {
			return err
		}
	}
	ch.status.deleted = false
	return ch.reseal() // the link has changed the image's time
}

// PrepareCopy is Prepare for a second point with the content of the View.
func (v *View) PrepareCopy(stub *os.File) (*Pending, error) {
	st, err := filesystem.StatAt(int(stub.Fd()), "", "")
	if err != nil {
		return nil, err
	}
	ch := v.point.chain
	ch.mu.Lock()
	defer ch.mu.Unlock()
	p := &point{chain: ch, stub: st.ID, number: v.point.number, pins: 1, examined: true}
	ch.addPoint(p)
	return &Pending{point: p, stub: stub, size: v.size, copied: true}, nil
}

// Start sets the point's instant. Nothing may change the image meanwhile, and its Writer must be replaced before the
// next change. It does nothing for a copy.
func (p *Pending) Start(size int64) {
	if p.copied {
		return
	}
	ch := p.point.chain
	ch.mu.Lock()
	defer ch.mu.Unlock()
	p.point.number = ch.record.next
	p.size = size
}

// Record writes the point. It is durable with the next commit.
func (p *Pending) Record() error {
	ch := p.point.chain
	if err := p.stub.Truncate(p.size); err != nil {
		return err
	}
	if err := p.point.describe(p.stub); err != nil {
		return err
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if err := ch.link(p.stub, pointName(p.point.number, p.point.stub)); err != nil {
		return err
	}
	p.point.linked = true
	return ch.reseal()
}

// Release leaves the point to its stub.
func (p *Pending) Release() {
	p.point.unpin()
	p.point.chain.store.host.CleanupDue(p.point.chain.id)
}

// IsStub reports whether a file of a snapshot stands for a point.
//
// A repair may have removed the attributes of a stub, which would pass for a file of zeroes until its chain is loaded and
// restores them. So a file in StubFolder that has a second name counts as plain only after all chains have been loaded.
func (s *Store) IsStub(f *os.File) (bool, error) {
	isStub, err := HasStubAttribute(f)
	if isStub || err != nil {
		return isStub, err
	}
	if st, err := filesystem.DescribeAt(f, "", ""); err != nil || st.Links == 1 {
		return false, err
	}
	name, err := os.Readlink(filesystem.ProcPath(f))
	if err == nil && strings.Contains(name, "/"+StubFolder+"/") {
		err = s.loadAll()
	}
	if err != nil {
		return false, err
	}
	return HasStubAttribute(f)
}

// HasStubAttribute is IsStub for a caller that knows the attributes to be intact.
func HasStubAttribute(f *os.File) (bool, error) {
	value, err := attribute(f, pointAttribute)
	if value == "" && err == nil {
		value, err = attribute(f, damageAttribute)
	}
	return value != "", err
}

// Detach makes a stub, which has been filled with its point's content, a plain file. It is durable on return. The
// caller has a View of the point.
func (s *Store) Detach(stub *os.File, id protocol.ImageID) error {
	if err := filesystem.RemoveXattr(stub, pointAttribute); err != nil && !errors.Is(err, unix.ENODATA) {
		return fmt.Errorf("remove %s: %w", pointAttribute, err)
	}
	if p := s.findPoint(id); p != nil {
		defer s.host.CleanupDue(p.chain.id)
		if err := p.unlink(); err != nil { // now, or a later damage of the chain would be marked on the plain file
			return err
		}
	}
	return filesystem.SyncFile(stub)
}

// unlink removes the link of a pinned point, which then ends with its pins.
func (p *point) unlink() error {
	ch := p.chain
	ch.mu.Lock()
	defer ch.mu.Unlock()
	p.examined = false
	err := ch.inFolder(func(folder int) error { return unix.Unlinkat(folder, pointName(p.number, p.stub), 0) })
	p.linked = p.linked && err != nil
	return err
}

var errChainNotFound = filesystem.AsReadError(fmt.Errorf("a read error may hide the snapshot's chain: %w", unix.EIO))

// pin finds and pins the point of a snapshot's file. It returns nil without damage if the file is no stub.
func (s *Store) pin(stub *os.File, id protocol.ImageID) (p *point, damage string, err error) {
	if isStub, err := s.IsStub(stub); !isStub {
		return nil, "", err
	}
	name, err := attribute(stub, pointAttribute)
	if err != nil {
		return nil, "", err
	}
	if name == "" {
		return nil, fileLost, nil // it has only the mark of its damage
	}
	chainID, _ := parseChainName(name)
	ch, err := s.lock(chainID)
	if ch != nil {
		defer ch.mu.Unlock()
		p = s.findPoint(id)
	}
	if err != nil {
		return nil, "", err
	}
	if p == nil || p.chain != ch {
		if name, err = attribute(stub, pointAttribute); name == "" { // it has just been detached
			return nil, "", err
		}
		if s.frozen.Load() {
			return nil, "", errChainNotFound
		}
		return nil, fileLost, nil
	}
	if !p.examined {
		if p.damage, err = attribute(stub, damageAttribute); err != nil {
			return nil, "", err
		}
		name, err = attribute(stub, pointAttribute)
		p.examined = name != "" && err == nil
	}
	p.pins++
	return p, p.damage, nil
}

// Examine reports whether the file id of a snapshot is a stub, and why it is damaged. It calls open only if that is not known.
func (s *Store) Examine(id protocol.ImageID, open func() (*os.File, error)) (isStub bool, damage string, err error) {
	if p := s.findPoint(id); p != nil {
		p.chain.mu.Lock()
		examined, damage := p.examined, p.damage
		p.chain.mu.Unlock()
		if examined {
			return true, damage, nil
		}
	}
	stub, err := open()
	if err != nil {
		return false, "", err
	}
	defer func() { _ = stub.Close() }()
	p, damage, err := s.pin(stub, id)
	if p != nil {
		p.unpin()
	}
	return p != nil || damage != "", damage, err
}

// byNumber orders points by their age.
func byNumber(a, b *point) int { return cmp.Compare(a.number, b.number) }
