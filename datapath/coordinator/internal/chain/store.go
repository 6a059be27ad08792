package chain

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"sync"
	"sync/atomic"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Host is what a Store needs from the coordinator.
type Host interface {
	// Copy copies whole blocks between two files, at the same offsets. Blocks beyond the end of from are zeroes.
	Copy(from, to *os.File, ranges []layout.Range) error
	// AwaitMap returns once the kernel has the extent map of f.
	AwaitMap(ctx context.Context, f *os.File) error
	// HasMap reports whether AwaitMap would return at once.
	HasMap(f *os.File) bool
	// Step reports progress of long work, and fails if that work has to end.
	Step(ctx context.Context) error
	// Remove removes the file or folder at p, without waiting for an extent map under a lock.
	Remove(ctx context.Context, p string) error
	// IsRead reports whether a deleted image is still being read other than by a View.
	IsRead(id protocol.ImageID) bool
	// CleanupDue asks for a call of Store.Clean. It must not block.
	CleanupDue(id protocol.ImageID)
}

// Store holds the chains of a mount. It is safe for concurrent use. A chain is read from the disk when it is first needed.
type Store struct {
	fs   *filesystem.Mount
	host Host

	allLoaded  atomic.Bool // loadAll has succeeded
	frozen     atomic.Bool // see Freeze
	recovering atomic.Bool // Recover is running
	stubsLost  atomic.Bool // a stub was linked into lost+found after Recover
	faults     faultSet

	// Set while the volume is mounted, before any chain is loaded.
	summaries      map[protocol.ImageID]summary // of the last mount, if it has ended cleanly
	historyUnknown bool                         // a failed read hides whether the volume was repaired

	mu         sync.Mutex // guards the fields below; taken after chain.mu
	token      string
	generation string
	listErr    error // why the list of chains is incomplete
	chains     map[protocol.ImageID]*chain
	points     map[protocol.ImageID]*point // of the loaded chains, by stub
}

// Open lists the chains of a mount. The caller then sets the token. If Folder cannot be read, any file with a second
// name counts as an image whose chain cannot be read.
func Open(fs *filesystem.Mount, host Host) (*Store, error) {
	s := &Store{fs: fs, host: host, chains: map[protocol.ImageID]*chain{}, points: map[protocol.ImageID]*point{}}
	if fs.Type() != filesystem.XFS {
		return s, nil
	}
	var overflowing []protocol.ImageID
	err := Retry(func() (err error) {
		overflowing, err = s.idsIn(overflowFolder)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the snapshot chains: %w", err)
	}
	for _, id := range overflowing {
		s.chains[id] = s.newChain(id)
		s.chains[id].overflow.exists = true
	}
	s.listErr = errNotListed
	_ = Retry(s.completeList) // it has set listErr
	return s, nil
}

var errNotListed = errors.New("the snapshot chains have not been listed")

func (s *Store) idsIn(folder string) (ids []protocol.ImageID, err error) {
	names, err := s.fs.Names(folder)
	if err != nil && !isAbsent(err) {
		return nil, err
	}
	for _, name := range names {
		if id, ok := parseChainName(name); ok {
			ids = append(ids, id)
		}
	}
	return ids, nil
}

// completeList lists the chains, unless that has been done.
func (s *Store) completeList() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listErr == nil {
		return nil
	}
	ids, err := s.idsIn(Folder)
	if err != nil {
		s.listErr = filesystem.AsReadError(fmt.Errorf("list the snapshot chains: %w", err))
		return s.listErr
	}
	s.listErr = nil
	for _, id := range ids {
		if s.chains[id] == nil {
			s.chains[id] = s.newChain(id)
		}
	}
	return nil
}

func (s *Store) newChain(id protocol.ImageID) *chain {
	return &chain{store: s, id: id, folder: path.Join(Folder, chainName(id))}
}

// SetToken sets the word that proves that only this format's rules have been applied to the volume, and the word that
// changes whenever a release without a status has mounted it. The points of a chain with another token are unverified.
// No chain may be loaded yet.
func (s *Store) SetToken(token, generation string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.token = token
	s.generation = generation
}

// Generation returns the second argument of SetToken.
func (s *Store) Generation() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.generation
}

// Token returns the first argument of SetToken.
func (s *Store) Token() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.token
}

// loadAll loads all chains, and so marks their damage now. It returns the errors of those that cannot be read.
func (s *Store) loadAll() (err error) {
	if s.allLoaded.Load() {
		return nil
	}
	err = s.completeList()
	for _, id := range s.IDs() {
		ch, loadErr := s.lock(id)
		if ch != nil {
			ch.mu.Unlock()
		}
		err = errors.Join(err, loadErr)
	}
	s.allLoaded.Store(err == nil)
	return err
}

// IDs returns the images that have a chain.
func (s *Store) IDs() []protocol.ImageID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.chains))
}

// loadedChains returns the chains that are loaded and not dropped.
func (s *Store) loadedChains() (loaded []*chain) {
	for _, id := range s.IDs() {
		if ch := s.find(id); ch != nil {
			ch.mu.Lock()
			if ch.loaded && !ch.dropped.Load() {
				loaded = append(loaded, ch)
			}
			ch.mu.Unlock()
		}
	}
	return loaded
}

// Empty reports whether there is certainly no chain.
func (s *Store) Empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.chains) == 0 && s.listErr == nil
}

// Has reports whether an image has a chain, or may have one.
func (s *Store) Has(id protocol.ImageID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.chains[id] != nil || s.listErr != nil
}

// IsUnreadable reports whether an image may have a chain that cannot be read, and so cannot get another point.
func (s *Store) IsUnreadable(id protocol.ImageID) bool {
	return Retry(func() error {
		ch, err := s.lock(id)
		if ch != nil {
			ch.mu.Unlock()
		}
		return err
	}) != nil
}

func (s *Store) find(id protocol.ImageID) *chain {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.chains[id]
}

// ChainOf returns the image whose chain has that stub. It knows only the chains that are loaded.
func (s *Store) ChainOf(stub protocol.ImageID) (id protocol.ImageID, ok bool) {
	if p := s.findPoint(stub); p != nil {
		return p.chain.id, true
	}
	return 0, false
}

func (s *Store) findPoint(stub protocol.ImageID) *point {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.points[stub]
}

// lock returns the chain of an image, loaded and locked, or nil if there is none.
func (s *Store) lock(id protocol.ImageID) (*chain, error) {
	if err := s.completeList(); err != nil {
		return nil, err
	}
	ch := s.find(id)
	if ch == nil {
		return nil, nil
	}
	ch.mu.Lock()
	if ch.dropped.Load() {
		ch.mu.Unlock()
		return nil, nil
	}
	if err := ch.load(); err != nil {
		ch.mu.Unlock()
		return nil, filesystem.AsReadError(fmt.Errorf("read the snapshot chain %s: %w", ch.folder, err))
	}
	return ch, nil
}

// lockForChange returns the locked chain of an image that is about to change, or nil if it has none. The chain need not
// be loaded.
func (s *Store) lockForChange(id protocol.ImageID) *chain {
	_ = s.completeList() // it sets listErr
	s.mu.Lock()
	ch := s.chains[id]
	if ch == nil && s.listErr != nil {
		ch = s.newChain(id)
		ch.assumed = true
		s.chains[id] = ch
	}
	s.mu.Unlock()
	if ch == nil {
		return nil
	}
	ch.mu.Lock()
	if ch.dropped.Load() {
		ch.mu.Unlock()
		return nil
	}
	return ch
}

// lockOrCreate is lock that makes a missing chain. Calls for one image do not overlap.
func (s *Store) lockOrCreate(id protocol.ImageID) (*chain, error) {
	ch, err := s.lock(id)
	if ch != nil || err != nil {
		return ch, err
	}
	ch = s.newChain(id)
	if err := s.fs.MkdirAll(ch.folder); err != nil {
		return nil, err
	}
	ch.mu.Lock()
	s.mu.Lock()
	s.chains[id] = ch
	s.mu.Unlock()
	if err = ch.load(); err == nil {
		err = ch.describeOlderFiles()
	}
	if err != nil {
		ch.mu.Unlock()
		s.host.CleanupDue(id)
		return nil, err
	}
	return ch, nil
}
