package members

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// A hanging disk must be detected, and another leader elected, within a session TTL of 2 s.
const (
	diskPoll    = 50 * time.Millisecond
	memberIdle  = 400 * time.Millisecond // without a new entry, the disk is probed
	probeLimit  = 250 * time.Millisecond
	stallLimit  = 5 * time.Second // then the member is stopped, so that no node calls it
	restartWait = 2 * time.Second // before each attempt to resume the member
)

// diskProbe tests the state directory with synced writes, at most one at a time.
type diskProbe struct {
	mu      sync.Mutex // guards pending
	pending *probeWrite
}

type probeWrite struct {
	done chan struct{}
	err  error
}

// probeSteps divides the wait, so that time in which the process gets no CPU counts for little.
const probeSteps = 10

var errDiskHangs = errors.New("the disk of the state directory is unresponsive")

// check returns the error of a synced write, or errDiskHangs after limit.
func (p *diskProbe) check(dir string, limit time.Duration) error {
	p.mu.Lock()
	w := p.pending
	if w == nil {
		w = &probeWrite{done: make(chan struct{})}
		p.pending = w
		// Nothing waits for this goroutine, because the disk may never answer.
		go p.write(filepath.Join(dir, "probe"), w)
	}
	p.mu.Unlock()
	for range probeSteps {
		select {
		case <-w.done:
			return w.err
		case <-time.After(limit / probeSteps):
		}
	}
	return errDiskHangs
}

func (p *diskProbe) write(path string, w *probeWrite) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|unix.O_DSYNC, 0o600)
	if err == nil {
		_, err = f.Write([]byte{0})
		err = errors.Join(err, f.Close())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending, w.err = nil, err
	close(w.done)
}

func (eng *Engine) diskHangs() bool {
	return errors.Is(eng.probe.check(eng.options.Dir, eng.options.scaled(probeLimit)), errDiskHangs)
}

// diskUsable reports whether the state directory has room and takes writes.
func (eng *Engine) diskUsable() bool {
	eng.checkDisk()
	return !eng.diskLow.Load() && eng.probe.check(eng.options.Dir, restartWait) == nil
}

// diskWatch keeps a bad state disk from stopping the node. Calls go to the other voters while the
// member here is stalled or dead, and the node gets a member again when the disk is usable.
type diskWatch struct {
	eng      *Engine
	applied  uint64    // the member's last entry
	progress time.Time // when that changed, or the disk answered
}

func (w *diskWatch) run(ctx context.Context) {
	eng := w.eng
	w.progress = time.Now()
	for clock.Sleep(ctx, eng.options.scaled(diskPoll)) == nil {
		switch m, _ := eng.running(); {
		case eng.suspended.Load():
			if clock.Sleep(ctx, restartWait) != nil || !eng.diskUsable() {
				continue
			}
			if err := eng.resumeMember(ctx); err != nil && ctx.Err() == nil {
				eng.log.Warn("cannot restart this node's database member yet", "err", err)
			}
			w.progress = time.Now()
		case m != nil && m.StoppedCleanly() && eng.clients.IsCurrent(m.Client) && eng.shouldBypass(m):
			eng.bypassMember() // finding out why the member has stopped can outlast the lease
		case m == nil || m.StoppedCleanly():
			w.progress = time.Now()
		case !m.Alive():
			eng.suspendMember(ctx, m)
		case eng.clients.IsCurrent(m.Client) && eng.shouldBypass(m):
			eng.bypassMember()
		default:
			w.checkProgress(ctx, m)
		}
	}
}

// checkProgress probes the disk of a member that applies nothing.
func (w *diskWatch) checkProgress(ctx context.Context, m *etcd.Member) {
	eng := w.eng
	if applied := m.Embed.Server.AppliedIndex(); applied != w.applied {
		w.applied, w.progress = applied, time.Now()
	}
	if time.Since(w.progress) < eng.options.scaled(memberIdle) && !m.Stalled.Load() {
		return
	}
	// With fewer than two other voters there is no majority without this member.
	if len(eng.keyring.otherVoters()) < 2 || !eng.diskHangs() {
		w.progress = time.Now()
		m.Stalled.Store(false) // memberReconciler routes calls to it again
		return
	}
	if !m.Stalled.Swap(true) {
		eng.log.Warn("the state directory's disk is not responding; continuing as a client of the other voters")
		eng.bypassMember()
		eng.resignLeader(ctx, m)
	}
	if time.Since(w.progress) > eng.options.scaled(stallLimit) && eng.onlyLocalDiskHangs(ctx) {
		eng.suspendMember(ctx, m)
	}
}

// onlyLocalDiskHangs reports whether the other voters commit a change while the local disk does not
// answer. A read would prove nothing: it needs no disk, and all disks may be slow together.
func (eng *Engine) onlyLocalDiskHangs(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, eng.options.scaled(probeLimit))
	defer cancel()
	_, err := eng.kv.Etcd.Delete(ctx, store.Root+"disk-probe") // nobody writes that key
	return err == nil && eng.diskHangs()
}

// shouldBypass reports whether calls should avoid a running member. One with a full disk is about
// to die or be removed, and a removed one accepts calls for another second without answering.
func (eng *Engine) shouldBypass(m *etcd.Member) bool {
	unusable := m.Stalled.Load() || eng.diskLow.Load() || m.Removed() || m.StoppedCleanly()
	return unusable && len(eng.keyring.otherVoters()) > 0
}

// bypassMember routes calls to the other voters. If there are none, calls block.
func (eng *Engine) bypassMember() {
	eng.routeMu.Lock()
	defer eng.routeMu.Unlock()
	others := eng.keyring.otherVoters()
	if _, remote := eng.running(); remote != nil && len(others) > 0 {
		remote.SetEndpoints(others...)
		eng.clients.Set(remote, false)
		return
	}
	eng.clients.Set(nil, false)
}

// resignLeader asks the other voters for an election if the member leads. It cannot hand over by
// itself, and the election timeout may outlast the sessions of all nodes.
func (eng *Engine) resignLeader(ctx context.Context, m *etcd.Member) {
	s := eng.keyring.identity.Load()
	if s == nil || !m.IsLeader() {
		return
	}
	voters := hostsOf(eng.keyring.otherVoters())
	for reply := range callNodes[struct{}](ctx, eng.keyring.clientTLS(s, ""), http.MethodPost, voters, pathResign) {
		if reply.err != nil {
			eng.log.Debug("a voter was not asked for an election", "voter", reply.host, "err", reply.err)
		}
	}
}

// handleResign starts an election for a leader that asks for one, unless the local disk hangs too.
func (eng *Engine) handleResign(w http.ResponseWriter, r *http.Request) {
	if !eng.diskHangs() {
		eng.ReplaceLeader(r.Context(), Caller(r))
	}
	writeJSON(w, struct{}{})
}
