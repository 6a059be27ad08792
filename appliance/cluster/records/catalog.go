// Package records stores what users configure: volumes, targets with their LUN maps and disk
// identities, snapshot hooks and web accounts. It also stores SCSI persistent reservations and the
// event log. Each has a file of that name, and types.go defines the main records.
//
// Every change is one transaction that is conditional on the revisions read. Errors wrap those of
// package store. The JSON field names are a released format.
package records

import (
	"sync/atomic"

	"lunar/appliance/cluster/store"
)

// Catalog reads and writes the records. It is safe for concurrent use.
type Catalog struct {
	kv      *store.KV
	targets *store.ListCache[Target] // each change of a target makes every node list all targets

	eventCount atomic.Pointer[eventCount] // the last count; may be nil
}

// NewCatalog returns the catalog that is stored in kv.
func NewCatalog(kv *store.KV) *Catalog {
	return &Catalog{kv: kv, targets: store.NewListCache(store.TargetKeys, cloneTarget)}
}
