package members

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
	"lunar/internal/durable"
)

// A restore adds these to etcd's revision and to every epoch, so that no number used after the save
// looks newer than the restored state.
const (
	revisionBump = 1 << 40
	epochBump    = 1 << 32
)

// RestoreOptions configure Restore.
type RestoreOptions struct {
	Dir    string // state directory; no lunard may use it
	Node   string
	Config config.Cluster
	File   string
	Force  bool // also replace the database of another cluster or of a single node
	Log    *slog.Logger
	// Network computes the address if the cluster assigns it. It is not brought up, and may be nil.
	Network Network
}

// Restore replaces this node's database by a saved file after most voters are permanently lost. No
// other node may run the old database; they leave with --force and join again. At its next start
// this node is the only member, with volumes, targets, reservations and secrets as saved, but no
// attached hosts. The replaced database is kept under another name.
//
// It returns ErrLocked if a lunard runs, ErrDamaged for a damaged file, ErrNewerFormat for a file of a newer
// release, and ErrExists if it would replace another cluster's database without Force.
func Restore(ctx context.Context, o RestoreOptions) (SaveInfo, error) {
	saved, err := restore(ctx, &o)
	if err != nil {
		return saved, fmt.Errorf("cluster: restore %s: %w", o.File, err)
	}
	return saved, nil
}

func restore(ctx context.Context, o *RestoreOptions) (SaveInfo, error) {
	if len(o.Config.Endpoints) > 0 {
		return SaveInfo{}, errors.New("cluster.endpoints names an external etcd: restore it with its own tools (etcdutl)")
	}
	lock, err := lockDir(o.Dir)
	if err != nil {
		return SaveInfo{}, err
	}
	defer lock.release()
	body := filepath.Join(o.Dir, "restore.db")
	defer func() { _ = os.Remove(body) }()
	head, size, err := unpack(o.File, body)
	if err != nil {
		return SaveInfo{}, err
	}
	if err := store.CheckFormat(head.Format); err != nil {
		return SaveInfo{}, err
	}
	if err := o.checkReplace(head); err != nil {
		return SaveInfo{}, err
	}
	if head.Cluster != "" && o.Config.Address == "" && (o.Network == nil || head.Family == FamilyManual) {
		return SaveInfo{}, fmt.Errorf("%w: set cluster.address, by which the other nodes will reach this one", ErrAddress)
	}
	if err := ctx.Err(); err != nil {
		return SaveInfo{}, err
	}
	mark := filepath.Join(o.Dir, restoreMark)
	if err := errors.Join(writeSynced(mark, nil), durable.SyncFolder(o.Dir)); err != nil {
		return SaveInfo{}, err
	}
	if err := o.installFiles(head, body); err != nil {
		return SaveInfo{}, err
	}
	if err := o.adopt(ctx, head); err != nil {
		return SaveInfo{}, err
	}
	return head.saved(size), errors.Join(os.Remove(mark), durable.SyncFolder(o.Dir))
}

// restoreMark is a file that exists in the state directory during a restore.
const restoreMark = "restoring"

// restoreInterrupted reports whether dir is half restored, in which case it might look empty.
func restoreInterrupted(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, restoreMark))
	return err == nil
}

// unpack verifies the saved file at path and copies its database to the file body.
func unpack(path, body string) (*saveHeader, int64, error) {
	in, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer func() { _ = in.Close() }()
	info, err := in.Stat()
	if err != nil {
		return nil, 0, err
	}
	out, err := os.OpenFile(body, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, 0, err
	}
	head, err := readSave(bufio.NewReader(in), out)
	return head, info.Size(), errors.Join(err, out.Sync(), out.Close())
}

// checkReplace refuses to overwrite the database of another cluster or of a single node.
func (o *RestoreOptions) checkReplace(head *saveHeader) error {
	if o.Force || restoreInterrupted(o.Dir) {
		return nil
	}
	s, err := loadIdentity(o.Dir)
	if err != nil {
		return err
	}
	_, err = os.Stat(filepath.Join(o.Dir, "etcd"))
	switch {
	case s == nil && errors.Is(err, os.ErrNotExist):
		return nil
	case s == nil:
		return fmt.Errorf("%w: %s already holds a database; use --force to replace it (the old database is "+
			"moved aside)", store.ErrExists, o.Dir)
	case s.membership().ID != head.Cluster:
		return fmt.Errorf(
			"%w: %s belongs to cluster %s, but the file to cluster %q; use --force to switch this node to that cluster",
			store.ErrExists, o.Dir, s.membership().ID, head.Cluster)
	}
	return nil
}

// installFiles swaps the database in the state directory. The old files get a timestamp suffix.
func (o *RestoreOptions) installFiles(head *saveHeader, body string) error {
	fresh := filepath.Join(o.Dir, "etcd.new")
	if err := os.RemoveAll(fresh); err != nil {
		return err
	}
	peer := "http://localhost:2380"
	if head.Cluster != "" && o.Config.Address != "" {
		u := endpoint(o.Config.Address, peerPort)
		peer = u.String()
	}
	err := snapshot.NewV3(etcd.NewLogger(o.Log, etcd.NewFatalHook())).Restore(snapshot.RestoreConfig{
		SnapshotPath: body, Name: o.Node, OutputDataDir: fresh, PeerURLs: []string{peer},
		InitialCluster: o.Node + "=" + peer, InitialClusterToken: "lunar", RevisionBump: revisionBump, MarkCompacted: true,
	})
	if err != nil {
		return damagedUnlessIO(err)
	}
	if err := renewMarkSuffix(o.Dir, head); err != nil {
		return err
	}
	suffix := ".before-" + time.Now().UTC().Format("20060102T150405.000")
	for _, name := range []string{"etcd", identityDir, secretFile} {
		path := filepath.Join(o.Dir, name)
		if err := os.Rename(path, path+suffix); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	if err := writeSynced(filepath.Join(o.Dir, secretFile), head.Secret); err != nil {
		return err
	}
	if err := os.Rename(fresh, filepath.Join(o.Dir, "etcd")); err != nil {
		return err
	}
	return durable.SyncFolder(o.Dir)
}

// adopt opens the restored database without listeners and makes this node its only member.
func (o *RestoreOptions) adopt(ctx context.Context, head *saveHeader) error {
	opts := Options{Dir: o.Dir, Node: o.Node, Config: o.Config, Log: o.Log, quota: quotaBytes}
	if o.Network != nil {
		opts.Network = passiveNetwork{o.Network}
	}
	mgr := newManager(ctx, opts)
	key, err := newVault(head.Secret)
	if err != nil {
		return err
	}
	mgr.Keyring.vault.Store(key)
	if err := mgr.Engine.openAlone(ctx); err != nil {
		return err
	}
	err = mgr.adoptRecords(ctx, head)
	return errors.Join(err, mgr.Close())
}

// passiveNetwork is a Network that computes addresses but configures none.
type passiveNetwork struct{ Network }

// Up implements Network.
func (passiveNetwork) Up(context.Context, NetworkStart) error { return nil }

// Down implements Network.
func (passiveNetwork) Down() error { return nil }

func (mgr *Manager) adoptRecords(ctx context.Context, head *saveHeader) error {
	if err := mgr.raiseCounters(ctx); err != nil {
		return err
	}
	// An image may have gone to another host since the save. Its former one must not be admitted again.
	attachments := clientv3.OpDelete(store.TargetKeys+store.AttachedPrefix, clientv3.WithPrefix())
	siteTokens := clientv3.OpDelete(store.SiteTokenKeys, clientv3.WithPrefix()) // they may have been used since
	if _, err := mgr.KV.Commit(ctx, nil, attachments, siteTokens); err != nil {
		return err
	}
	if head.Cluster == "" {
		return mgr.noteRestoredVolumes(ctx)
	}
	members, err := mgr.Registry.Members(ctx)
	if err != nil {
		return err
	}
	for i := range members {
		if err := mgr.Registry.removeMember(ctx, members[i].Name); err != nil {
			return err
		}
	}
	return mgr.enrollRestored(ctx)
}

// enrollRestored gives this node a certificate and a membership in the restored cluster.
func (mgr *Manager) enrollRestored(ctx context.Context) error {
	n, err := mgr.createCluster(ctx)
	if err != nil {
		return err
	}
	stored, _, err := store.List[revocationRecord](ctx, mgr.KV, store.RevokedKeys)
	if err != nil {
		return err
	}
	for i := range stored {
		n.Revoked = append(n.Revoked, stored[i].Key[len(store.RevokedKeys):])
	}
	ca, err := pki.ParseAuthority(pki.CertPEM(n.ca), n.caKey)
	if err != nil {
		return err
	}
	if n.crl, err = ca.RevocationList(n.Revoked, time.Now()); err != nil {
		return err
	}
	return n.write(mgr.options.Dir)
}
