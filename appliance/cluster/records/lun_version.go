package records

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// lunVersionOp must be part of every transaction that adds a LUN, or changes a LUN's image or identity.
func lunVersionOp() clientv3.Op { return clientv3.OpPut(store.LUNVersionKey, "{}") }

// identityGuard is the condition under which an identity that was chosen from the targets at revision is still valid.
//
// Without it, two nodes could give two images the same identity at once, and multipath would take them for one disk.
func identityGuard(revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(store.LUNVersionKey), "<", revision+1)
}
