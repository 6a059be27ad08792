package store

import "errors"

// The reasons for which a call is refused; test with errors.Is.
var (
	ErrNotFound    = errors.New("not found")
	ErrExists      = errors.New("already exists")
	ErrInUse       = errors.New("in use")
	ErrFull        = errors.New("limit reached")
	ErrConflict    = errors.New("changed by another writer at the same time; try again")
	ErrDamaged     = errors.New("damaged")
	ErrUnavailable = errors.New("the cluster database does not answer")
)

// ErrRolledBack means that an external etcd is older than this node has seen it: it was restored
// from a backup or replaced. Its records of coordinators and of nodes to fence cannot be trusted.
var ErrRolledBack = errors.New("the database of cluster.endpoints was rolled back to an older state")
