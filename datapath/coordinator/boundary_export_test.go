package coordinator

import (
	"context"
	"fmt"
	"time"

	"lunar/datapath/coordinator/internal/defrag"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/measure"
	"lunar/datapath/protocol"
)

// Limits of the manual.
const (
	MaxMapReads     = extentmap.MaxReads
	ShortMapExtents = extentmap.ShortExtents
	QuickExtents    = measure.QuickExtents
	QuickFiles      = measure.QuickFiles
	MeasureRate     = measure.Rate

	MinDefragmentExtents = defrag.MinDefragmentExtents
)

// MeasureQuickly measures as SnapshotSpace does, but without the time limit, which a busy machine would hit first.
func (c *Coordinator) MeasureQuickly(ctx context.Context) error {
	_, err := c.meter.MeasureWithin(ctx, nil, time.Hour)
	return err
}

// CheckDefragmentDue returns nil if background defragmentation with the default settings would take an image.
func (c *Coordinator) CheckDefragmentDue(ctx context.Context, path string) (err error) {
	c.defragmenter.Configure(AutoDefragment{})
	p := c.defragmenter.NewPass(protocol.Stat{})
	if p.Stat, err = c.Stat(ctx, path); err != nil {
		return err
	}
	if due, obstacle := p.Examine(ctx); !due {
		return fmt.Errorf("not due: %s", obstacle)
	}
	return nil
}

// RunningMapReads counts the extent maps that are being read.
func (c *Coordinator) RunningMapReads() int { return c.maps.Running() }

// LimitedLayoutMemory returns the bytes that count towards MaxLayoutMemory.
func LimitedLayoutMemory() int64 { return nodeBudget.Layouts() }
