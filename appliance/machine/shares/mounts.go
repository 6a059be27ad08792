package shares

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

const (
	// MaxMounts bounds a node's mounts, including those that hang while they are mounted or unmounted.
	MaxMounts = 64

	mountTimeout = 25 * time.Second
	pollInterval = 250 * time.Millisecond
	forceDelay   = 2 * time.Second // for a slow server to confirm that the files are closed and unlocked
)

// mountTable holds the agent's mounts. One goroutine follows each mount from its creation to its removal.
type mountTable struct {
	root    string
	mount   func(ctx context.Context, s Share, at string) error
	unmount func(at string, flags int) error
	pin     func(at string, awaitServer bool)

	mu     sync.Mutex
	expiry map[string]time.Time // of the leases, by ID
	locks  map[string]*heldLocks
}

// Register serves the package's operations, also on a package installation. Mounts outlive ctx, so that a backup
// continues while the agent restarts. The agent must call beforeExit when it has stopped serving.
func Register(ctx context.Context, mux *http.ServeMux) (beforeExit func()) {
	table := &mountTable{root: Root, mount: mountShare, unmount: unix.Unmount, pin: pinIfHanging}
	table.serve(ctx, mux)
	return table.closeBeforeExit
}

func mountShare(ctx context.Context, s Share, at string) error {
	if s.Type == api.DestinationSMB {
		return mountSMB(s, at)
	}
	return mountNFS(ctx, s, at)
}

func (t *mountTable) serve(ctx context.Context, mux *http.ServeMux) {
	t.expiry = map[string]time.Time{}
	t.locks = map[string]*heldLocks{}
	inherited, _ := os.ReadDir(t.root) // missing before the first mount
	for _, entry := range inherited {
		t.expiry[entry.Name()] = time.Now().Add(leaseTime)
	}
	for _, entry := range inherited {
		go t.removeAfterLease(ctx, entry.Name())
	}
	mountOperation.Serve(mux, func(request context.Context, s Share) (string, error) { return t.add(ctx, request, s) })
	renewOperation.Serve(mux, func(_ context.Context, id string) (struct{}, error) {
		t.setLease(id, leaseTime)
		return struct{}{}, nil
	})
	releaseOperation.Serve(mux, func(_ context.Context, id string) (struct{}, error) {
		t.setLease(id, 0)
		t.locksOf(id).awaitRelease()
		return struct{}{}, nil
	})
	holdOperation.Serve(mux, func(_ context.Context, file lockedFile) (struct{}, error) {
		return struct{}{}, t.holdLock(file)
	})
	dropOperation.Serve(mux, func(_ context.Context, file lockedFile) (struct{}, error) {
		if fd, found := t.takeLock(file); found {
			_ = unix.Close(fd)
		}
		return struct{}{}, nil
	})
}

// add mounts a share, and returns the mount's ID. A mount that completes too late is removed in the background.
func (t *mountTable) add(ctx, request context.Context, s Share) (string, error) {
	if err := s.Check(); err != nil {
		return "", err
	}
	if !s.Address.IsValid() || s.Address.Addr().Zone() != "" {
		return "", api.Errorf(api.Invalid, "the server needs an IP address without a zone")
	}
	id, err := t.reserve()
	if err != nil {
		return "", err
	}
	request, cancel := context.WithTimeout(request, mountTimeout)
	defer cancel()
	result := make(chan error, 1)
	go func() {
		result <- t.mount(request, s, filepath.Join(t.root, id))
		t.removeAfterLease(ctx, id)
	}()
	select {
	case err = <-result:
	case <-request.Done():
	}
	if request.Err() != nil {
		err = api.Errorf(api.Unavailable, "%s server %s has not answered the mount request within %v",
			strings.ToUpper(s.Type), s.Host, mountTimeout)
	}
	if err != nil {
		t.setLease(id, 0)
		return "", err
	}
	t.setLease(id, leaseTime)
	return id, nil
}

// reserve creates a mount point and its lease.
func (t *mountTable) reserve() (id string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.expiry) >= MaxMounts {
		return "", api.Errorf(api.Busy, "a node mounts at most %d backup shares at once", MaxMounts).
			WithHint("wait for running backups, and check whether a backup server hangs")
	}
	id = rand.Text()
	if err := os.MkdirAll(filepath.Join(t.root, id), 0o700); err != nil {
		return "", err
	}
	t.expiry[id] = time.Now().Add(mountTimeout + leaseTime)
	return id, nil
}

// setLease ignores a lease that is unknown or has ended.
func (t *mountTable) setLease(id string, remaining time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); t.expiry[id].After(now) {
		t.expiry[id] = now.Add(remaining)
	}
}

func (t *mountTable) leased(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.expiry[id].After(time.Now())
}

func (t *mountTable) removeAfterLease(ctx context.Context, id string) {
	for t.leased(id) {
		if clock.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
	superblock := holdIfSMB(filepath.Join(t.root, id))
	patience, cancel := context.WithTimeout(ctx, forceDelay)
	defer cancel()
	locks := t.locksOf(id)
	unpinned := make(chan struct{})
	go func() {
		defer close(unpinned)
		t.pin(filepath.Join(t.root, id), locks != nil)
		t.releaseLocks(locks)
	}()
	select {
	case <-unpinned:
	case <-patience.Done():
	}
	for began := time.Now(); !t.tryRemove(id, patience.Err() != nil); {
		if time.Since(began) > abortTime { // lunard has closed its files; do not abort the agent's own unlock
			select {
			case <-unpinned:
			case <-time.After(probeTimeout):
			case <-ctx.Done():
			}
		}
		if clock.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
	superblock.linger(ctx, patience.Err() != nil)
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.expiry, id)
	delete(t.locks, id)
}

func (t *mountTable) tryRemove(id string, force bool) (removed bool) {
	at := filepath.Join(t.root, id)
	flags := unix.UMOUNT_NOFOLLOW
	if force {
		flags |= unix.MNT_FORCE
	}
	if errors.Is(t.unmount(at, flags), unix.EBUSY) {
		return false
	}
	_ = unix.Rmdir(at) // never recursively, which would delete backups if the share were still mounted
	return true
}
