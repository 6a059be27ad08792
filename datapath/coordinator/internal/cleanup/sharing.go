package cleanup

import (
	"context"
	"errors"
	"slices"
	"sync"

	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Image is an open image. Two values for the same image are equal.
type Image interface {
	ID() protocol.ImageID
	Name() string
	ReadOnly() bool
	// Spreads reports whether every write is a first write, as long as the image shares any block.
	Spreads() bool
	// CheckSharing makes the blocks writable that the image shares no longer.
	CheckSharing(ctx context.Context) error
}

// OpenImages lists the open images.
type OpenImages interface {
	All() []Image
	// Find returns nil if the file is not open.
	Find(id protocol.ImageID) Image
}

// Sharing queues images whose blocks may no longer be shared. One goroutine examines them.
type Sharing struct {
	vol    *mounted.Volume
	fs     *filesystem.Mount
	term   *term.Term
	images OpenImages
	empty  func() // has the trash swept until it is empty; does not block

	mu      sync.Mutex // guards the fields below
	due     []Image
	running bool

	postponed map[protocol.ImageID]bool // examined while the trash had open files
	awaited   map[string]bool           // the names of those
}

// New returns the Sharing and the Trash of a volume, which follow each other's work.
func New(vol *mounted.Volume, images OpenImages) (*Sharing, *Trash) {
	s := &Sharing{vol: vol, fs: vol.FS, term: vol.Term, images: images}
	trash := &Trash{vol: vol, fs: vol.FS, term: vol.Term, sharing: s}
	s.empty = trash.EmptySoon
	return s, trash
}

// IsBusy reports whether an image is queued or being examined.
func (s *Sharing) IsBusy() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running
}

// add queues an image, and reports whether the caller has to start the goroutine.
func (s *Sharing) add(im Image) (start bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.due, im) {
		s.due = append(s.due, im)
	}
	start, s.running = !s.running, true
	return start
}

// take empties the queue. The goroutine ends when it gets nothing.
func (s *Sharing) take() (due []Image) {
	s.mu.Lock()
	defer s.mu.Unlock()
	due, s.due, s.running = s.due, nil, len(s.due) > 0
	return due
}

// Recheck examines in the background the open images of deleted snapshots, and those that spread
// spare blocks.
func (s *Sharing) Recheck(deleted []protocol.Snapshot) {
	for _, im := range s.images.All() {
		path := im.Name()
		ofImage := func(s protocol.Snapshot) bool { return s.Path == path }
		if slices.ContainsFunc(deleted, ofImage) || im.Spreads() {
			s.RecheckImage(im)
		}
	}
}

// RecheckFile is RecheckImage for a file that may not be open.
func (s *Sharing) RecheckFile(id protocol.ImageID) {
	if im := s.images.Find(id); im != nil {
		s.RecheckImage(im)
	}
}

// RecheckImage examines one image in the background. The blocks of a snapshot never become writable.
func (s *Sharing) RecheckImage(im Image) {
	if !im.ReadOnly() && s.fs.Type() == filesystem.XFS && s.add(im) {
		s.term.Go(s.run)
	}
}

func (s *Sharing) run() {
	for due := s.take(); len(due) > 0; due = s.take() {
		waitErr := s.AwaitDeletions(due)
		for _, im := range due {
			err := errors.Join(waitErr, im.CheckSharing(s.term.Ctx))
			if err != nil && s.term.Ctx.Err() == nil && !errors.Is(err, filesystem.ErrNotFound) {
				s.vol.Log.Warn("cannot check block sharing; blocks are still treated as shared",
					"image", im.Name(), "err", err)
			}
		}
	}
}

// AwaitDeletions waits until the blocks of deleted files are free. It does not wait for a file that is
// still open: the images in due are examined again after that.
func (s *Sharing) AwaitDeletions(due []Image) error {
	open, err := s.sweepTrash()
	if err != nil {
		return err
	}
	if len(open) > 0 {
		s.postpone(due, open)
		s.empty()
	}
	return s.fs.AwaitDeletions()
}

// sweepTrash frees what can be freed now, and returns the names of the files that are still open.
func (s *Sharing) sweepTrash() (open []string, err error) {
	if names, _ := s.fs.Names(filesystem.TrashFolder); len(names) == 0 {
		return nil, nil
	}
	if err := s.term.AwaitBarrier(s.term.Ctx); err != nil {
		return nil, err
	}
	open, _ = s.fs.SweepTrash(s.term.Ctx) // EmptySoon reports it
	return open, s.term.Ctx.Err()
}

// postpone records that images may share blocks with these files in the trash.
func (s *Sharing) postpone(images []Image, open []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.awaited == nil {
		s.postponed, s.awaited = map[protocol.ImageID]bool{}, map[string]bool{}
	}
	for _, im := range images {
		s.postponed[im.ID()] = true
	}
	for _, name := range open {
		s.awaited[name] = true
	}
}

// recheckPostponed examines the postponed images, unless all files that they wait for are still open.
func (s *Sharing) recheckPostponed(open []string) {
	var due map[protocol.ImageID]bool
	s.mu.Lock()
	for name := range s.awaited {
		if !slices.Contains(open, name) {
			due, s.postponed, s.awaited = s.postponed, nil, nil
			break
		}
	}
	s.mu.Unlock()
	for id := range due {
		s.RecheckFile(id)
	}
}

// trashSwept follows a sweep of the trash, which has left these files open. inherited means that it was the first
// to meet files of earlier terms.
func (s *Sharing) trashSwept(open []string, inherited bool) {
	s.recheckPostponed(open)
	if inherited {
		for _, im := range s.images.All() {
			s.RecheckImage(im)
		}
	}
}
