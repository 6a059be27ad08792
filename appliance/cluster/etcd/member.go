package etcd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"

	"lunar/appliance/cluster/store"
)

// SegmentBytes is the size of a file of the write-ahead log. etcd's own default of 64 MB is preallocated at once.
const SegmentBytes = 8 << 20

const backendLockLimit = 2 * time.Second

// Every etcd server of the process reads this variable without a lock.
func init() { wal.SegmentSizeBytes = SegmentBytes }

// Member is an etcd member that runs in this process.
type Member struct {
	Embed   *embed.Etcd
	Client  *clientv3.Client // in-process client
	calls   *CallFilter      // nil without listeners
	died    <-chan struct{}  // closed when etcd has hit a fatal error
	Stalled atomic.Bool      // set by the owner while the member's disk hangs
	// Campaigning is set while the member takes its turns to replace a lost leader.
	Campaigning atomic.Bool
	// Transferring is set while the member transfers the leadership on purpose.
	Transferring atomic.Bool
}

// StartMember runs an etcd member from dir until Stop. Use WaitReady to wait until it serves.
func StartMember(dir string, cfg *embed.Config, calls *CallFilter, died <-chan struct{}) (*Member, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := checkBackend(filepath.Join(dir, "member")); err != nil {
		return nil, describeFailure(dir, err)
	}
	server, err := startServer(cfg)
	if err != nil {
		return nil, describeFailure(dir, err)
	}
	return &Member{Embed: server, Client: inProcess(server), calls: calls, died: died}, nil
}

// WaitReady waits until the member serves.
func (m *Member) WaitReady(ctx context.Context) error {
	select {
	case <-m.Embed.Server.ReadyNotify():
		return nil
	case <-m.Stopped():
		return m.startError(errors.New("the member stopped during startup"))
	case <-m.died:
		return m.startError(errors.New("the member died during startup"))
	case err := <-m.Embed.Err():
		return m.startError(err)
	case <-time.After(StartTimeout):
		return fmt.Errorf("%w: no leader within %v; a majority of voters must be up and reachable",
			store.ErrUnavailable, StartTimeout)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// startError wraps err. It first waits briefly, so that a member that is stopping counts as
// stopped.
func (m *Member) startError(err error) error {
	select {
	case <-m.Stopped():
	case <-time.After(time.Second):
	}
	return describeFailure(m.Embed.Config().Dir, err)
}

// Stopped returns a channel that is closed when the member has stopped.
func (m *Member) Stopped() <-chan struct{} { return m.Embed.Server.StopNotify() }

// Removed reports whether the member knows that the cluster has removed it. A member that was down
// at the time is refused by its peers and stops without recording the removal.
func (m *Member) Removed() bool {
	c, ok := m.Embed.Server.Cluster().(interface{ IsIDRemoved(types.ID) bool })
	return ok && c.IsIDRemoved(m.Embed.Server.MemberID())
}

// StoppedCleanly reports whether the member has stopped without a fatal error.
func (m *Member) StoppedCleanly() bool {
	select {
	case <-m.died:
		return false
	default:
	}
	select {
	case <-m.Stopped():
		return true
	default:
		return false
	}
}

// ID returns etcd's ID of the member.
func (m *Member) ID() uint64 { return uint64(m.Embed.Server.MemberID()) }

// IsLeader reports whether the member considers itself the Raft leader.
func (m *Member) IsLeader() bool { return m.Embed.Server.Leader() == m.Embed.Server.MemberID() }

// IsVoter reports whether the member has caught up and considers itself a voter. It avoids
// Server.IsLearner, which is false before the member has caught up and panics after its removal.
//
// The member has caught up when it sees its own client URLs. If they arrive in a snapshot,
// ReadyNotify fires only after a timeout.
func (m *Member) IsVoter() bool {
	own := m.Embed.Server.Cluster().Member(m.Embed.Server.MemberID())
	return own != nil && !own.IsLearner && len(own.ClientURLs) > 0
}

// Stop stops the member and cancels other nodes' calls to it. If the member hangs, Stop abandons it
// and returns an error.
func (m *Member) Stop() error {
	var err error
	if e := m.Client.Close(); e != nil && !errors.Is(e, context.Canceled) {
		err = fmt.Errorf("cluster: close client: %w", e)
	}
	if m.calls != nil {
		m.calls.Cancel()
	}
	return errors.Join(err, stopServer(m.Embed))
}

// describeFailure explains why a member has not started. It claims damage only if the files show it.
func describeFailure(dir string, err error) error {
	if strings.Contains(fmt.Sprint(err), syscall.ENOSPC.Error()) { // etcd does not always wrap it
		return fmt.Errorf("database in %s: %w; free some space on that disk", dir, err)
	}
	if errors.Is(err, bolterrors.ErrTimeout) {
		return fmt.Errorf("database in %s: %w: another process has it open; stop that process", dir, err)
	}
	if !errors.Is(err, store.ErrDamaged) && !isSystemError(err) {
		if damage := checkLog(filepath.Join(dir, "member", "wal")); damage != nil {
			err = fmt.Errorf("%w: %w", damage, err)
		}
	}
	if !errors.Is(err, store.ErrDamaged) {
		return fmt.Errorf("database in %s: %w; nothing shows that it is damaged, so keep that directory: check its "+
			"disk, the disk's free space and the earlier messages of lunard", dir, err)
	}
	return fmt.Errorf("database in %s: %w; restore that directory from a backup, or move it away to start empty "+
		"(volumes and images are not touched; volumes and targets must be added again)", dir, err)
}

// isSystemError reports whether a system call has failed, which says nothing about the content of a file.
func isSystemError(err error) bool { return errors.As(err, new(syscall.Errno)) }

// checkLog returns ErrDamaged if the write-ahead log in dir can be read, and is invalid. Otherwise it returns nil.
func checkLog(dir string) error {
	if !wal.Exist(dir) {
		return nil
	}
	starts, err := wal.ValidSnapshotEntries(zap.NewNop(), dir)
	if err == nil && len(starts) == 0 {
		err = errors.New("it has no starting point")
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*.wal"))
	if err == nil || isSystemError(err) || slices.ContainsFunc(files, func(f string) bool { return readFile(f) != nil }) {
		return nil
	}
	return fmt.Errorf("%w: its log is invalid: %w", store.ErrDamaged, err)
}

// readFile returns the error of reading a whole file.
func readFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, f)
	return errors.Join(err, f.Close())
}

// startServer starts etcd and turns its panics on unreadable files into errors.
func startServer(cfg *embed.Config) (server *embed.Etcd, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch p := recover().(type) {
		case nil:
		case error:
			server, err = nil, fmt.Errorf("etcd cannot start: %w", p)
		default:
			server, err = nil, fmt.Errorf("etcd cannot start: %v", p)
		}
	}()
	return embed.StartEtcd(cfg)
}

// stopTimeout bounds the wait for a member that hangs after a fatal error. It must outlast a leader's attempt to
// transfer its leadership, for which etcd allows 5 s and two election timeouts.
func stopTimeout(electionMs uint) time.Duration {
	return 8*time.Second + 2*max(time.Second, time.Duration(electionMs)*time.Millisecond)
}

// stopServer stops etcd, or abandons it with an error if it hangs. Its ports are freed either way.
func stopServer(server *embed.Etcd) error {
	return stopServerWith(server, func() {
		select {
		case <-server.Server.ReadyNotify():
		default:
			server.Server.HardStop() // Close would wait for the member to become ready
		}
		server.Close()
	})
}

// stopServerWith runs end and then closes the listeners itself, because a member that has died or
// was removed may terminate the goroutine (see FatalHook) before it has closed them.
func stopServerWith(server *embed.Etcd, end func()) error {
	defer CloseListeners(server)
	limit := stopTimeout(server.Config().ElectionMs)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		end()
	}()
	select {
	case <-ended:
		return nil
	case <-time.After(limit):
		return fmt.Errorf("cluster: %w: the embedded member did not stop within %v", store.ErrUnavailable, limit)
	}
}

// CloseListeners closes the client and peer ports of server.
func CloseListeners(server *embed.Etcd) {
	for _, l := range server.Clients {
		_ = l.Close()
	}
	for _, l := range server.Peers {
		_ = l.Close()
	}
}

func inProcess(server *embed.Etcd) *clientv3.Client { return v3client.New(server.Server) }

// checkBackend looks for damage that etcd would hit much later or never notice: a member whose log
// is gone mistakes new entries for old ones and drops them. A missing backend file is no error.
func checkBackend(member string) (err error) {
	path := filepath.Join(member, "snap", "db")
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s: %v", path, p)
		}
		if err == nil || isSystemError(err) || errors.Is(err, bolterrors.ErrTimeout) {
			return
		}
		if unread := readFile(path); unread != nil { // a failed read of the mapped file looks like a broken page
			err = unread
			return
		}
		err = fmt.Errorf("%w: %w", store.ErrDamaged, err)
	}()
	db, err := bolt.Open(path, 0o600, &bolt.Options{ReadOnly: true, Timeout: backendLockLimit})
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	return db.View(func(tx *bolt.Tx) error {
		if tx.Size() > info.Size() {
			return fmt.Errorf("%s: truncated at %d of %d bytes", path, info.Size(), tx.Size())
		}
		if appliedIndex(tx) > 0 && !wal.Exist(filepath.Join(member, "wal")) {
			return fmt.Errorf("the log in %s is missing", filepath.Join(member, "wal"))
		}
		return readAll(tx)
	})
}

// appliedIndex returns the index of the last log entry that the backend contains.
func appliedIndex(tx *bolt.Tx) uint64 {
	meta := tx.Bucket([]byte("meta"))
	if meta == nil {
		return 0
	}
	if index := meta.Get([]byte("consistent_index")); len(index) == 8 {
		return binary.BigEndian.Uint64(index)
	}
	return 0
}

// readAll walks every bucket, so that a broken page shows now.
func readAll(tx *bolt.Tx) error {
	return tx.ForEach(func(_ []byte, b *bolt.Bucket) error {
		return b.ForEach(func(_, _ []byte) error { return nil })
	})
}

// StartTimeout bounds the wait for a leader at start.
const StartTimeout = 30 * time.Second

// Alive reports whether the member has neither stopped nor died.
func (m *Member) Alive() bool {
	select {
	case <-m.died:
		return false
	case <-m.Stopped():
		return false
	default:
		return true
	}
}
