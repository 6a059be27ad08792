package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// MirrorDisk names a local disk of a node.
type MirrorDisk struct {
	Node   string `json:"node"`
	Device string `json:"device"` // path of a block device on that node
}

// Text returns NODE:DEVICE.
func (d MirrorDisk) Text() string { return d.Node + ":" + d.Device }

// CopyState is the state of one copy of a mirrored volume.
type CopyState string

// The values of CopyState.
const (
	CopyCurrent   CopyState = "current"   // it has every acknowledged write
	CopyResyncing CopyState = "resyncing" // it receives the writes that it has missed, and is unusable until then
	CopyStale     CopyState = "stale"     // it may lack writes, and is not connected to a current copy
	CopyWaiting   CopyState = "waiting"   // it is unknown whether it is current, or it is not ready to serve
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
	// WriteCache means that its disk reports a volatile write cache. That is safe, and no longer reported.
	WriteCache bool `json:"writeCache,omitempty"`
	// ResyncStopped means that its resync was given up, and is not repeated until the volume next comes online.
	ResyncStopped bool `json:"resyncStopped,omitempty"`
	// ReadErrors counts the reads that met an unreadable sector on its disk. A verification that meets none resets it.
	ReadErrors int64 `json:"readErrors,omitempty"`

	// The progress of a resync.
	Percent   int   `json:"percent,omitempty"`
	Remaining int64 `json:"remaining,omitempty"` // bytes
	Rate      int64 `json:"rate,omitempty"`      // bytes per second
}

// StateText returns the state with the progress or the reason, such as "resyncing, 62%, 3 min left".
func (c *MirrorCopy) StateText() string {
	text := string(c.State)
	if c.State == CopyResyncing {
		text += fmt.Sprintf(", %d%%", c.Percent)
	}
	if c.State == CopyResyncing && c.Rate > 0 {
		text += ", " + roughDuration(c.Remaining/c.Rate) + " left"
	}
	if c.Reason != "" {
		text += " (" + c.Reason + ")"
	}
	return text
}

// roughDuration rounds an estimate up to whole seconds or minutes.
func roughDuration(seconds int64) string {
	minutes := (seconds + 59) / 60
	switch {
	case seconds < 60:
		return fmt.Sprintf("%d s", max(seconds, 1))
	case minutes < 60:
		return fmt.Sprintf("%d min", minutes)
	}
	return fmt.Sprintf("%d h %d min", minutes/60, minutes%60)
}

// MirrorVerification is the last comparison of a mirror's copies.
type MirrorVerification struct {
	Requested time.Time `json:"requested"`
	Finished  time.Time `json:"finished,omitzero"`   // absent while it waits or runs
	Different int64     `json:"different,omitempty"` // bytes in use; free space does not count
	Repaired  int64     `json:"repaired,omitempty"`  // bytes that were rewritten because a disk could not read them
	Percent   int       `json:"percent,omitempty"`   // the progress, until it has finished
}

// DamageKind says what is wrong with a part of a mirrored volume.
type DamageKind string

// The values of DamageKind.
const (
	DamageUnreadable DamageKind = "unreadable" // no current copy can read it, so reads fail until it is rewritten
	DamageDifferent  DamageKind = "different"  // the last verification found that the copies differ
	DamageRepaired   DamageKind = "repaired"   // the last verification rewrote it from another copy
)

// MirrorDamage is a damaged or repaired range of a mirrored volume. Without Image and File, it holds the file system's
// metadata, and Offset counts from the start of the volume.
type MirrorDamage struct {
	Kind     DamageKind `json:"kind"`
	Image    string     `json:"image,omitempty"`
	Snapshot string     `json:"snapshot,omitempty"` // of Image
	File     string     `json:"file,omitempty"`     // describes a file that is neither
	Offset   int64      `json:"offset"`             // in the image or file
	Length   int64      `json:"length"`             // bytes
}

// Owner returns what the range belongs to, such as "image web".
func (d MirrorDamage) Owner() string {
	switch {
	case d.Snapshot != "":
		return "snapshot " + d.Snapshot + " of image " + d.Image
	case d.Image != "":
		return "image " + d.Image
	case d.File != "":
		return d.File
	}
	return "the file system's metadata"
}

// Text returns the owner and the place, such as "image web (4KiB at byte 1048576)".
func (d MirrorDamage) Text() string {
	return fmt.Sprintf("%s (%s at byte %d)", d.Owner(), RoundSize(d.Length), d.Offset)
}

// Mirror describes the copies of a mirrored volume.
type Mirror struct {
	Copies       []MirrorCopy        `json:"copies"`
	ResyncLimit  int64               `json:"resyncLimit,omitempty"` // bytes per second; absent: the default
	Verification *MirrorVerification `json:"verification,omitempty"`
	// Replacement is a disk that takes the place of its node's copy once its resync has ended.
	Replacement *MirrorCopy `json:"replacement,omitempty"`
	// Unconverted means that the mirror still has the format of release 0.8, which only nodes of that release serve.
	Unconverted bool `json:"unconverted,omitempty"`
	// Waiting says why the volume needs another copy, or an administrator's choice, before it can come online.
	Waiting string `json:"waiting,omitempty"`
	// Damage has up to 32 ranges of each kind. Every affected image is listed before an image's second range.
	Damage []MirrorDamage `json:"damage,omitempty"`
}

// DamageText lists the first ranges of one kind, or returns "" if there are none.
func (m *Mirror) DamageText(kind DamageKind) string {
	const listed = 5
	var parts []string
	for _, d := range m.Damage {
		if d.Kind == kind {
			parts = append(parts, d.Text())
		}
	}
	if len(parts) > listed {
		parts = append(parts[:listed], "and more")
	}
	return strings.Join(parts, ", ")
}

// Text returns the state of each copy, such as "n1 current; n2 resyncing, 62%, 3 min left".
func (m *Mirror) Text() string {
	parts := make([]string, len(m.Copies))
	for i := range m.Copies {
		parts[i] = m.Copies[i].Node + " " + m.Copies[i].StateText()
	}
	if len(parts) == 1 {
		parts = append(parts, "no second copy")
	}
	if r := m.Replacement; r != nil {
		parts = append(parts, "replacement "+r.Text()+" "+r.StateText())
	}
	return strings.Join(parts, "; ")
}

// MirroredVolume is a volume's name with its copies.
type MirroredVolume struct {
	Volume string `json:"volume"`
	Mirror
}

// AddMirrorCopy gives a mirrored volume a further copy, or a node's copy a new disk. The disk is overwritten.
type AddMirrorCopy struct {
	MirrorDisk
	Force    bool `json:"force,omitempty"`    // overwrite a disk that holds data
	TakeOver bool `json:"takeOver,omitempty"` // as in AddVolume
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

// AddMirrorCopy adds a copy. It returns before the copy's resync has ended.
func (c *volumeClient) AddMirrorCopy(ctx context.Context, volume string, r AddMirrorCopy) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPost, volumePath(volume)+"/mirror/copies", r)
}

// ReplaceMirrorDisk moves a node's copy to another disk of that node. It returns before that disk has been filled.
func (c *volumeClient) ReplaceMirrorDisk(ctx context.Context, volume string, r AddMirrorCopy) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPost, volumePath(volume)+"/mirror/replacement", r)
}

// CancelMirrorReplacement releases the new disk of an unfinished replacement. The copy stays on its old disk.
func (c *volumeClient) CancelMirrorReplacement(ctx context.Context, volume string) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodDelete, volumePath(volume)+"/mirror/replacement", nil)
}

// RemoveMirrorCopy removes a node's copy. The volume continues with the other copies.
func (c *volumeClient) RemoveMirrorCopy(ctx context.Context, volume, node string) (Volume, error) {
	path := volumePath(volume) + "/mirror/copies/" + url.PathEscape(node)
	return call[Volume](ctx, &c.requestSender, http.MethodDelete, path, nil)
}

// UseMirrorCopy brings a volume online from a copy that may lack writes.
func (c *volumeClient) UseMirrorCopy(ctx context.Context, volume string, r UseMirrorCopy) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPost, volumePath(volume)+"/mirror/use", r)
}

// VerifyMirror starts a comparison of the copies. It has ended when Mirror.Verification has a time in Finished.
func (c *volumeClient) VerifyMirror(ctx context.Context, volume string) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPost, volumePath(volume)+"/mirror/verify", nil)
}

// SetResyncLimit limits the bandwidth of a mirror's resyncs and verifications.
func (c *volumeClient) SetResyncLimit(ctx context.Context, volume string, r SetResyncLimit) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPut, volumePath(volume)+"/mirror/limit", r)
}
