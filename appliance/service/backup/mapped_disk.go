package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/appliance/service/backup/overlay"
)

// maxMappingFaults bounds the faults that a mapping reports.
const maxMappingFaults = 8

// pointMapping is an image of a restore point that is served as a LUN.
//
// The overlay lives only as long as the target, which has a name and a disk identity of its own, exists on one node,
// and never returns. A host therefore sees its writes on every path, or loses the whole disk.
type pointMapping struct {
	api.BackupMapping
	reader  mappedReader
	overlay *overlay.Disk // holds nothing if the LUN is read-only
	target  *export.TemporaryTarget
	end     context.CancelFunc
	done    chan struct{}

	mu     sync.Mutex
	faults []string // why requests of hosts have failed
}

// describe returns the mapping's current state.
func (m *pointMapping) describe() api.BackupMapping {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := m.BackupMapping
	out.OverlayUsed = m.overlay.Used()
	out.Warnings = slices.Concat(m.Warnings, m.faults)
	return out
}

// reportFault explains once what a host sees only as an I/O error.
func (svc *Service) reportFault(ctx context.Context, m *pointMapping, text string) {
	m.mu.Lock()
	isNew := len(m.faults) < maxMappingFaults && !slices.Contains(m.faults, text)
	if isNew {
		m.faults = append(m.faults, text)
	}
	m.mu.Unlock()
	if isNew && ctx.Err() == nil {
		svc.deps.Events.Record(ctx, records.Event{Kind: "backup.map",
			Text: fmt.Sprintf("mapping %s of image %s: %s", m.ID, m.Image, text)})
	}
}

// serveMapping answers the hosts until ctx ends.
func (svc *Service) serveMapping(ctx context.Context, m *pointMapping) {
	m.target.Serve(ctx, m.overlay.Read, func(p []byte, off int64) error {
		err := m.overlay.Write(p, off)
		if errors.Is(err, overlay.ErrLimit) {
			svc.reportFault(ctx, m, fmt.Sprintf("writes have failed because the overlay of %s is full; "+
				"map the point again with a larger --overlay-size", api.RoundSize(m.OverlaySize)))
		} else if err != nil {
			svc.reportFault(ctx, m, "writes have failed: "+err.Error())
		}
		return err
	})
}

// overlaySizeOf returns 0 for a read-only mapping.
func overlaySizeOf(r api.MapBackup) (int64, error) {
	switch {
	case r.ReadOnly && r.OverlaySize != 0:
		return 0, api.Errorf(api.Invalid, "a read-only mapping has no overlay")
	case r.ReadOnly:
		return 0, nil
	case r.OverlaySize == 0:
		return api.DefaultOverlaySize, nil
	case r.OverlaySize < api.MinOverlaySize || r.OverlaySize > api.MaxOverlaySize:
		return 0, api.Errorf(api.Invalid, "the size of an overlay must be from %s to %s",
			api.RoundSize(api.MinOverlaySize), api.RoundSize(api.MaxOverlaySize))
	}
	return r.OverlaySize, nil
}
