package device

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// recheckDelay is the least time between two checks of a path.
const recheckDelay = time.Second

// checkedPaths has the device numbers of the paths that are being checked. The kernel may hold a command for minutes, so
// this bounds the goroutines.
var checkedPaths sync.Map

// ReinstatePaths checks the connected SCSI paths of each multipath map at or below the device that has no active path, and
// reinstates those that work. multipathd does the same, but examines a failed path only every 5 s. It does not block, and
// calls done with the name of each path that it has reinstated.
func ReinstatePaths(ctx context.Context, path string, done func(name string)) {
	reinstatePathsAt(ctx, sysOf(path), done)
}

func reinstatePathsAt(ctx context.Context, sys string, done func(name string)) {
	below, _ := filepath.Glob(sys + "/slaves/*")
	wwid := strings.TrimSpace(readAttr(sys, "dm/uuid"))
	if !strings.HasPrefix(wwid, mapPrefix) {
		for _, b := range below {
			reinstatePathsAt(ctx, b, done)
		}
		return
	}
	mapNumber := strings.TrimSpace(readAttr(sys, "dev"))
	if status, err := mapStatus(mapNumber); err != nil || activePath.MatchString(status) {
		return
	}
	for _, b := range slices.DeleteFunc(below, func(b string) bool { return !isRunning(b) }) {
		number := strings.TrimSpace(readAttr(b, "dev"))
		if _, running := checkedPaths.LoadOrStore(number, true); running {
			continue
		}
		go func() {
			defer time.AfterFunc(recheckDelay, func() { checkedPaths.Delete(number) })
			if checkPathAt(ctx, b, wwid) != nil || ctx.Err() != nil {
				return
			}
			if _, err := mapperIoctl(mapNumber, dmTargetMessage, 0, "reinstate_path "+number); err == nil {
				done(filepath.Base(b))
			}
		}()
	}
}

// checkPathAt returns nil if a SCSI path can read, which a standby controller cannot, and leads to the LUN of that identity.
// An array may return with other LUN numbers, also while the read waits.
func checkPathAt(ctx context.Context, sys, wwid string) error {
	const inquiry, vitalData, identification, read10, pageSize = 0x12, 1, 0x83, 0x28, 1024
	block, err := strconv.ParseUint(strings.TrimSpace(readAttr(sys, "queue/logical_block_size")), 10, 16)
	if err != nil {
		return err
	}
	p, err := openReservationPath("/dev/"+filepath.Base(sys), defaultTimeout) // a timeout starts the kernel's error recovery
	if err != nil {
		return err
	}
	defer func() { _ = p.close() }()
	if _, err := p.send(ctx, []byte{read10, 8: 1, 9: 0}, make([]byte, block), false); err != nil {
		return err
	}
	page := make([]byte, pageSize)
	n, err := p.send(ctx, []byte{inquiry, vitalData, identification, pageSize >> 8, 0, 0}, page, false)
	if err == nil && !slices.Contains(wwidsOfPage83(page[:n]), pathWWID(wwid)) {
		return errors.New("the path leads to another LUN")
	}
	return err
}
