package etcdtest

import (
	"context"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// Interrupt makes kv call step before and after each transaction. An error loses the request or the response.
func Interrupt(kv *store.KV, step func() error) { kv.Etcd.KV = interruptedKV{kv.Etcd.KV, step} }

type interruptedKV struct {
	clientv3.KV
	step func() error
}

func (kv interruptedKV) Txn(ctx context.Context) clientv3.Txn {
	return interruptedTxn{kv.KV.Txn(ctx), kv.step}
}

type interruptedTxn struct {
	clientv3.Txn
	step func() error
}

func (x interruptedTxn) If(guards ...clientv3.Cmp) clientv3.Txn {
	return interruptedTxn{x.Txn.If(guards...), x.step}
}

func (x interruptedTxn) Then(ops ...clientv3.Op) clientv3.Txn {
	return interruptedTxn{x.Txn.Then(ops...), x.step}
}

func (x interruptedTxn) Commit() (*clientv3.TxnResponse, error) {
	if err := x.step(); err != nil {
		return nil, err
	}
	response, err := x.Txn.Commit()
	return response, errors.Join(err, x.step())
}
