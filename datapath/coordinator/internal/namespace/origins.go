package namespace

import (
	"context"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// Each image records its path as its origin (filesystem.SetOrigin), so that it can go back if a repair moves it to
// lost+found. A new file has its origin before it has its name. Any other file gets it after a rename, when it is
// opened, and from a sweep in each term, which also corrects what a crash, a full volume or an older release has left.
// An origin is only a hint, so no call fails for lack of it.

const (
	originSweepDelay = 30 * time.Second // keeps the sweep of the whole volume away from a takeover
	originPause      = time.Millisecond // after each file of a sweep
	maxOriginFolders = 64               // in the queue; beyond that, the whole volume is swept
)

// originQueue has the folders whose files may have outdated origins.
type originQueue struct {
	wake chan struct{}

	mu      sync.Mutex // guards folders; no other lock is taken under it
	folders []string
}

func (q *originQueue) add(folder string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.folders) >= maxOriginFolders {
		q.folders = []string{"."}
	} else if !slices.Contains(q.folders, folder) {
		q.folders = append(q.folders, folder)
	}
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

func (q *originQueue) take() (folders []string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	folders, q.folders = q.folders, nil
	return folders
}

// StartOriginSweeps starts the goroutine that corrects origins.
func (ns *Namespace) StartOriginSweeps() {
	ns.term.Go(func() {
		ctx := ns.term.Ctx
		whole := time.NewTimer(originSweepDelay)
		defer whole.Stop()
		for {
			select {
			case <-whole.C:
				ns.origins.add(".")
			case <-ns.origins.wake:
				for _, folder := range ns.origins.take() {
					ns.SweepOrigins(ctx, folder)
				}
			case <-ctx.Done():
				return
			}
		}
	})
}

// SweepOrigins corrects the origins of the images below a folder.
func (ns *Namespace) SweepOrigins(ctx context.Context, folder string) {
	if ns.term.AwaitBarrier(ctx) != nil {
		return
	}
	files, _ := ns.fs.WalkUntil(folder, ctx.Done()) // it returns the files that precede an error
	for _, f := range files {
		if clock.Sleep(ctx, originPause) != nil {
			return
		}
		if f.ID != 0 {
			ns.vol.NamesMu.Lock()
			ns.NoteOrigin(f.Path)
			ns.vol.NamesMu.Unlock()
		}
	}
}

// NoteOrigin follows a change that has given the entry at p its name. For a folder it only starts a sweep. The caller
// holds NamesMu.
func (ns *Namespace) NoteOrigin(p string) {
	if filesystem.CheckPath(p) != nil {
		return
	}
	f, err := ns.fs.OpenEntry(p)
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	switch entry, err := filesystem.DescribeAt(f, "", p); {
	case err != nil:
	case entry.Mode&unix.S_IFMT == unix.S_IFDIR && !protocol.IsWorkFile(p):
		ns.origins.add(p)
	case entry.Mode&unix.S_IFMT == unix.S_IFREG && !ns.maps.IsReading(entry.ID):
		if err := ns.correctOrigin(f, entry.ID, p); err != nil {
			ns.vol.Log.Debug("cannot record the path of an image", "device", ns.vol.Dev.Path, "image", p, "err", err)
		}
	}
}

func (ns *Namespace) correctOrigin(f *os.File, id protocol.ImageID, p string) error {
	origin, err := filesystem.Origin(f)
	if err != nil || origin == p {
		return err
	}
	if filesystem.CheckPath(origin) == nil && ns.vol.Tree.IDAt(origin) == id { // another name of the same file
		return nil
	}
	return ns.vol.Unsealed(id, func() error { return filesystem.SetOrigin(f, p) })
}

// Renamed passes on the result of a rename, and records the new path after a success.
func (ns *Namespace) Renamed(to string, err error) error {
	if err == nil {
		ns.NoteOrigin(to)
	}
	return err
}
