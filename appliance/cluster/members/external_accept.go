package members

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// incarnationBump is added to the incarnation counters of a restored database, so that no number
// used after the backup is used again.
const incarnationBump = 1 << 16

// AcceptExternal makes an external etcd that was restored to an older state the cluster's database
// again. It raises epochs and incarnations beyond all that were used, and every node trusts the
// database from its next start on. Changes made after the backup are lost. No lunard of the cluster
// may run: ErrInUse names one that does.
func AcceptExternal(ctx context.Context, o Options) error {
	if err := o.Validate(); err != nil {
		return err
	}
	if len(o.Config.Endpoints) == 0 {
		return errors.New("cluster: accept: cluster.endpoints is not set: restore an embedded database with " +
			"`lunarctl cluster restore`")
	}
	lock, err := lockDir(o.Dir)
	if err != nil {
		return fmt.Errorf("cluster: accept: %w", err)
	}
	defer lock.release()
	mgr := newManager(ctx, o)
	remote, err := dialExternal(&o, etcd.NewLogger(o.Log, etcd.NewFatalHook()))
	if err != nil {
		return fmt.Errorf("cluster: accept: %w", err)
	}
	mgr.Engine.setRunning(nil, remote)
	mgr.Engine.clients.Set(remote, false)
	if err := errors.Join(mgr.accept(ctx), mgr.Close()); err != nil {
		return fmt.Errorf("cluster: accept: %w", err)
	}
	return nil
}

func (mgr *Manager) accept(ctx context.Context) error {
	l, err := mgr.Engine.loadMarks()
	if err != nil {
		return err
	}
	if _, err := mgr.KV.StoredFormat(ctx); err != nil {
		return err
	}
	if err := elections.CheckNoneRunning(ctx, mgr.KV); err != nil {
		return err
	}
	if err := mgr.raiseCounters(ctx); err != nil {
		return err
	}
	was, err := store.Get[int64](ctx, mgr.KV, store.AcceptedKey)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	op, err := store.PutOp(store.AcceptedKey, max(was.Value, l.mark.Accepted, time.Now().Unix())+1)
	if err == nil {
		_, err = mgr.KV.Commit(ctx, nil, op)
	}
	return err
}

// raiseCounters lifts the epochs and incarnations of a restored database above all that were used
// after the backup. It also forgets which copies of mirrors were current then.
func (mgr *Manager) raiseCounters(ctx context.Context) error {
	volumes, err := mgr.catalog.Volumes(ctx)
	if err != nil {
		return err
	}
	for i := range volumes {
		if _, err := mgr.catalog.UpdateVolume(ctx, volumes[i].ID, func(v *records.Volume) error { v.Epoch += epochBump; return nil }); err != nil {
			return err
		}
	}
	if err := mgr.catalog.RaiseHistoryEpochs(ctx, epochBump); err != nil {
		return err
	}
	if err := mgr.catalog.ForgetCurrentCopies(ctx); err != nil {
		return err
	}
	counters, _, err := store.List[elections.Counter](ctx, mgr.KV, store.IncarnationKeys)
	if err != nil {
		return err
	}
	for i := range counters {
		_, err := store.Update(ctx, mgr.KV, counters[i].Key, func(n *elections.Counter) ([]clientv3.Cmp, error) { *n += incarnationBump; return nil, nil })
		if err != nil {
			return err
		}
	}
	return nil
}
