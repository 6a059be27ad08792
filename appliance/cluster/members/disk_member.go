package members

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/etcd"
	"lunar/internal/durable"
)

// suspendMember stops a member whose disk has failed. It keeps its files and its vote, so that any
// majority can recover when the disks of most voters are full at once.
func (eng *Engine) suspendMember(ctx context.Context, m *etcd.Member) {
	eng.log.Error("this node's database member has stopped; it restarts when the state directory's disk is usable",
		"dir", eng.options.Dir)
	eng.suspended.Store(true)
	_, remote := eng.running()
	eng.setRunning(nil, remote)
	eng.bypassMember()
	// Both calls may block forever on a goroutine that the fault has ended. After HardStop the
	// member stores and acknowledges no more entries.
	go m.Embed.Server.HardStop()
	go func() { _ = m.Stop() }()
	eng.resignLeader(ctx, m)
	etcd.CloseListeners(m.Embed)
	// Close all peer connections, or the peers would keep talking to the stopped member.
	_, _ = etcd.CloseSilent(peerPort, -1)
}

// suspendAtStart lets the node start without its member if the disk is unusable and other nodes
// vote. Otherwise it returns cause.
func (eng *Engine) suspendAtStart(cause error) error {
	if errors.Is(cause, context.Canceled) || errors.Is(cause, ErrAddress) || len(eng.keyring.otherVoters()) == 0 || eng.diskUsable() {
		return cause
	}
	eng.log.Error("the state directory's disk is full or failing; starting as a client of the other voters",
		"dir", eng.options.Dir)
	eng.suspended.Store(true)
	eng.bypassMember()
	return nil
}

// resumeMember ends a suspension. If the other voters are a majority, the member is replaced by a
// new one, so that nothing depends on files from a failed disk. Otherwise it restarts from its
// files.
func (eng *Engine) resumeMember(ctx context.Context) (err error) {
	s := eng.keyring.identity.Load()
	if len(eng.keyring.otherVoters()) > 0 && eng.removeOwnMember(ctx, s) == nil {
		err = eng.becomeClient(s)
	} else {
		err = eng.restartMember(ctx, s)
	}
	if err == nil {
		eng.suspended.Store(false)
		eng.log.Info("the disk of the state directory is usable again", "dir", eng.options.Dir)
	}
	return err
}

func (eng *Engine) removeOwnMember(ctx context.Context, s *nodeIdentity) error {
	ctx, cancel := context.WithTimeout(ctx, memberCallTimeout)
	defer cancel()
	list, err := eng.kv.Etcd.MemberList(ctx)
	if err != nil {
		return err
	}
	if own := byAddress(list.Members, s.membership().Address); own != nil {
		_, err = eng.kv.Etcd.MemberRemove(ctx, own.ID)
	}
	if errors.Is(err, rpctypes.ErrMemberNotFound) {
		return nil
	}
	return err
}

func (eng *Engine) restartMember(ctx context.Context, s *nodeIdentity) error {
	if err := replaceByCopy(eng.etcdDir()); err != nil {
		return err
	}
	if s == nil {
		return eng.openAlone(ctx)
	}
	m, err := eng.launch(s, "")
	if err != nil {
		return err
	}
	_, remote := eng.running()
	eng.setRunning(m, remote) // memberReconciler routes calls to it once it votes
	return nil
}

// replaceByCopy exchanges a directory for a durable copy of it. A member that died keeps its files
// open and locked for as long as the process lives.
func replaceByCopy(dir string) (err error) {
	other := dir + ".copy"
	if err := os.RemoveAll(other); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(other)) }()
	if err := errors.Join(os.Mkdir(other, 0o700), os.CopyFS(other, os.DirFS(dir))); err != nil {
		return err
	}
	err = filepath.WalkDir(other, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		mode := fs.FileMode(0o600)
		if e.IsDir() {
			mode = 0o700
		}
		return errors.Join(os.Chmod(path, mode), durable.SyncFolder(path))
	})
	if err != nil {
		return err
	}
	if err := unix.Renameat2(unix.AT_FDCWD, other, unix.AT_FDCWD, dir, unix.RENAME_EXCHANGE); err != nil {
		return err
	}
	return durable.SyncFolder(filepath.Dir(dir))
}

// mayStartMember reports whether the node has no member, not even a suspended one, and room for
// one.
func (eng *Engine) mayStartMember() bool {
	eng.mu.Lock()
	defer eng.mu.Unlock()
	return eng.member == nil && !eng.suspended.Load() && !eng.diskLow.Load()
}
