package operation

import (
	"context"
	"errors"
	"io/fs"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/fence"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/memory"
	"lunar/iscsi"
)

// repairHint is for the errors by which XFS and ext4 report corrupt metadata.
const repairHint = "the file system is damaged; for a volume, run: lunarctl volume repair VOLUME"

// checkDisk is for a volume whose disk shows no file system. Only `volume add` may advise a format.
const checkDisk = "check the LUN's size and mapping on the SAN, and rescan it on this node; nothing was changed on it"

// errorCodes maps sentinel errors to API codes and hints. The first match wins.
var errorCodes = []struct {
	err  error
	code api.Code
	hint string
}{
	{context.Canceled, api.Failed, ""},
	{device.ErrNotBlock, api.Invalid, "to use a file, create a loop device: losetup --find --show FILE"},
	{device.ErrNotEmpty, api.Refused, checkDisk},
	{device.ErrInUse, api.Busy, "unmount it, or remove it from RAID, LVM or device-mapper first"},
	{coordinator.ErrShrunk, api.Refused, "grow the LUN back to its size, or rescan it on this node; nothing was changed on it"},
	{coordinator.ErrForeign, api.Refused, "eject it there; if you are sure that its owner no longer exists, use " +
		"`volume add --take-over` for a new volume, or `volume replace --take-over` for an existing volume"},
	{fence.ErrUnfenced, api.Refused, ""},
	{fence.ErrForeign, api.Refused,
		"the LUN has reservation keys of other hosts: stop those hosts from using it first"},
	{coordinator.ErrNoVolume, api.Refused, checkDisk},
	{coordinator.ErrUnverified, api.Refused,
		"it may be intact: `lunarctl image clone` and `lunarctl image export` accept it with --unverified"},
	{coordinator.ErrDamaged, api.NotFound, "a damaged snapshot can only be deleted: lunarctl snapshot delete VOLUME/PATH@NAME"},
	{coordinator.ErrNoSpace, api.Full, ""},
	{coordinator.ErrExists, api.Exists, ""},
	{coordinator.ErrNotFound, api.NotFound, ""},
	{coordinator.ErrInUse, api.Busy, ""},
	{coordinator.ErrPath, api.Invalid, ""},
	{coordinator.ErrSize, api.Invalid, ""},
	{coordinator.ErrHoldsData, api.Refused, "`--force` proceeds anyway: that data is lost"},
	{coordinator.ErrTooManyRanges, api.Refused, ""},
	{memory.ErrBusy, api.Busy, "try again when they have ended"},
	{coordinator.ErrRecall, api.Busy, "try again"},
	{coordinator.ErrClosed, api.Unavailable, ""},
	{coordinator.ErrUnsupported, api.Invalid, ""},
	{volume.ErrClosed, api.Unavailable, ""},
	{volume.ErrInUse, api.Busy, ""},
	{volume.ErrStalled, api.Busy, "free space on a full volume, run `lunarctl volume repair VOLUME` for a damaged " +
		"volume, or: lunarctl snapshot delete VOLUME@NAME --force"},
	{volume.ErrBusy, api.Busy, "try again"},
	{members.ErrToken, api.Invalid, ""},
	{members.ErrAddress, api.Invalid, ""},
	{members.ErrAlone, api.NotFound,
		"`lunarctl cluster init` creates a cluster on this node; `lunarctl cluster join` joins an existing cluster"},
	{members.ErrTooOld, api.Refused, ""},
	{members.ErrMember, api.Exists, ""},
	{members.ErrNotEmpty, api.Busy, ""},
	{pki.ErrCertificate, api.Refused, ""},
	{elections.ErrNotEligible, api.Unavailable,
		"`lunarctl node list` and `lunarctl volume show VOLUME` show the state of the nodes"},
	{members.ErrLocked, api.Busy, "stop lunard first: systemctl stop lunard"},
	{store.ErrExists, api.Exists, ""},
	{store.ErrNotFound, api.NotFound, ""},
	{store.ErrInUse, api.Busy, ""},
	{store.ErrFull, api.Full, ""},
	{store.ErrConflict, api.Busy, ""},
	{store.ErrUnavailable, api.Unavailable, ""},
	{iscsi.ErrTargetExists, api.Exists, ""},
	{iscsi.ErrNoTarget, api.NotFound, ""},
	{iscsi.ErrBadName, api.Invalid, "write it as iqn.YYYY-MM.REVERSED.DOMAIN:NAME"},
	{iscsi.ErrBadCredential, api.Invalid, ""},
	{unix.EUCLEAN, api.Failed, repairHint},
	{unix.EBADMSG, api.Failed, repairHint},
	{fs.ErrNotExist, api.NotFound, ""},
	{fs.ErrPermission, api.Refused, ""},
}

// errorReasons has the reasons of the rows of errorCodes that have one.
var errorReasons = map[error]api.ErrorReason{
	coordinator.ErrForeign: api.NeedsTakeOver, coordinator.ErrHoldsData: api.NeedsForce,
	memory.ErrBusy: api.MemoryBusy,
}

// APIError converts err to an *api.Error, unless it is nil or wraps one already.
func APIError(err error) error {
	var e *api.Error
	if err == nil || errors.As(err, &e) {
		return err
	}
	if thick, ok := errors.AsType[*protocol.NoReserveError](err); ok {
		return &api.Error{Code: api.Full, Message: err.Error(), Reason: api.NoReserve, Subject: thick.Path}
	}
	for _, c := range errorCodes {
		if errors.Is(err, c.err) {
			return &api.Error{Code: c.code, Message: err.Error(), Hint: c.hint, Reason: errorReasons[c.err]}
		}
	}
	return &api.Error{Code: api.Failed, Message: err.Error()}
}

// ErrStopping refuses a new operation while the daemon stops.
var ErrStopping = api.Errorf(api.Unavailable, "this node is being stopped")
