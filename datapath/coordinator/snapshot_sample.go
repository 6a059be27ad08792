package coordinator

import (
	"context"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// SampleSnapshot samples the blocks of an image in a snapshot. It names the image as MapSnapshot does.
func (c *Coordinator) SampleSnapshot(ctx context.Context, image protocol.Snapshot) (s layout.Sample, err error) {
	if err := c.term.Enter(); err != nil {
		return s, err
	}
	defer c.term.Exit(&err)
	return c.sampleVersion(ctx, c.snapshotVersion(image))
}

func (c *Coordinator) sampleVersion(ctx context.Context, open versionOpener) (s layout.Sample, err error) {
	file, err := open(ctx)
	if err != nil {
		return s, err
	}
	defer file.close()
	if err := file.awaitMap(ctx); err != nil {
		return s, err
	}
	release, err := c.takeComparisonSlot(ctx, file.id)
	if err != nil {
		return s, err
	}
	defer release()
	for off := int64(0); off < file.end(); {
		e, err := file.at(ctx, layout.Range{Off: off, Len: file.end() - off})
		if err != nil {
			return s, err
		}
		s.Add(e.Clip(off, e.End()))
		off = e.End()
	}
	return s, nil
}
