package api

// CachedBlocks says which blocks of a volume a node keeps in its read cache.
type CachedBlocks string

// The values of CachedBlocks.
const (
	CachesAll    CachedBlocks = "all"
	CachesShared CachedBlocks = "shared" // those that several images have, such as a template and its clones
	CachesNone   CachedBlocks = "none"
)

// ReadCacheStatus describes a node's read cache, and its use for one volume.
type ReadCacheStatus struct {
	Blocks CachedBlocks `json:"blocks"`
	Reason string       `json:"reason,omitempty"` // why no blocks are cached
	Memory int64        `json:"memory"`           // bytes that the node's cache has taken, for all volumes
	Limit  int64        `json:"limit"`            // of Memory; 0 if the node has no cache
}
