package api

import "time"

// MirrorDisk names a local disk of a node.
type MirrorDisk struct {
	Node   string `json:"node"`
	Device string `json:"device"` // path of a block device on that node
}

// CopyState is the state of one copy of a mirrored volume.
type CopyState string

// The values of CopyState.
const (
	CopyCurrent   CopyState = "current"   // it has every acknowledged write
	CopyResyncing CopyState = "resyncing" // it receives the writes that it has missed, and is unusable until then
	CopyStale     CopyState = "stale"     // it may lack writes, and is not connected to a current copy
	CopyWaiting   CopyState = "waiting"   // it cannot prove that it is current until the other copy returns
	CopyFailed    CopyState = "failed"    // its disk is missing or has failed
	CopyOffline   CopyState = "offline"   // its node is down, or has the volume offline
)

// MirrorCopy describes one copy of a mirrored volume.
type MirrorCopy struct {
	MirrorDisk
	State  CopyState `json:"state"`
	Reason string    `json:"reason,omitempty"` // why it has failed or cannot connect
	// Complete means that the cluster database counts it as having every acknowledged write, also while it is offline.
	Complete bool `json:"complete"`
	// StaleSince is when it ceased to be complete. It is absent if it never was complete, or if that is unknown.
	StaleSince time.Time `json:"staleSince,omitzero"`

	// The progress of a resync.
	Percent   int   `json:"percent,omitempty"`
	Remaining int64 `json:"remaining,omitempty"` // bytes
	Rate      int64 `json:"rate,omitempty"`      // bytes per second
}

// MirrorVerification is the last comparison of a mirror's copies.
type MirrorVerification struct {
	Requested time.Time `json:"requested"`
	Finished  time.Time `json:"finished,omitzero"`   // absent while it waits or runs
	Different int64     `json:"different,omitempty"` // bytes
}

// Mirror describes the copies of a mirrored volume.
type Mirror struct {
	Copies       []MirrorCopy        `json:"copies"`
	ResyncLimit  int64               `json:"resyncLimit,omitempty"` // bytes per second; absent: the default
	Verification *MirrorVerification `json:"verification,omitempty"`
}

// AddMirrorCopy gives a mirrored volume with one copy its second copy. The disk is overwritten.
type AddMirrorCopy struct {
	MirrorDisk
	Force bool `json:"force,omitempty"` // overwrite a disk that holds data
}

// UseMirrorCopy brings a mirrored volume online from a copy that may lack writes. Without AcceptLoss it is refused,
// with a statement of what would be lost.
type UseMirrorCopy struct {
	Node       string `json:"node"`
	AcceptLoss bool   `json:"acceptLoss,omitempty"`
}

// SetResyncLimit limits the bandwidth of a mirror's resyncs and verifications.
type SetResyncLimit struct {
	Bandwidth int64 `json:"bandwidth"` // bytes per second; 0: the default
}
