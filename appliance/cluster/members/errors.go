package members

import "errors"

// Reasons for which this package refuses a call, in addition to those of package store.
var (
	ErrLocked    = errors.New("another lunard uses this state directory")
	ErrSecretKey = errors.New("the secret cannot be decrypted with this node's key")
	ErrToken     = errors.New("the join token is not valid")
	ErrAlone     = errors.New("this node is not in a cluster")
	ErrMember    = errors.New("this node is already in a cluster")
	ErrNotEmpty  = errors.New("this node has volumes, targets or sites of its own")
	ErrAddress   = errors.New("the cluster address is missing or not usable")
)

// ErrEvicted means that the cluster has evicted this node while it was down.
var ErrEvicted = errors.New("this node was evicted from its cluster")

// ErrNetwork means that network settings or interfaces are too large or not JSON.
var ErrNetwork = errors.New("the description of networks cannot be stored")
