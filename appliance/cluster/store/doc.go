// Package store is the layer that members, elections and records share: JSON records and
// conditional transactions on etcd (kv.go), retries (retry.go), the list of all keys (keys.go), the format
// number (format.go) and the common errors (errors.go).
package store
