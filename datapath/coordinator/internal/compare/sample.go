package compare

import (
	"context"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// SampleSnapshot samples the blocks of an image in a snapshot. It names the image as MapSnapshot does.
func (cr *Comparer) SampleSnapshot(ctx context.Context, image protocol.Snapshot) (s layout.Sample, err error) {
	if err := cr.term.Enter(); err != nil {
		return s, err
	}
	defer cr.term.Exit(&err)
	return cr.sampleVersion(ctx, cr.snapshotVersion(image))
}

func (cr *Comparer) sampleVersion(ctx context.Context, open versionOpener) (s layout.Sample, err error) {
	file, err := open(ctx)
	if err != nil {
		return s, err
	}
	defer file.close()
	if err := file.awaitMap(ctx); err != nil {
		return s, err
	}
	release, err := cr.takeComparisonSlot(ctx, file.id)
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

// SharesBlocks reports whether the samples of an image of a snapshot and of a file have a block in common.
func (cr *Comparer) SharesBlocks(ctx context.Context, image protocol.Snapshot, file FileRef) bool {
	then, err := cr.sampleVersion(ctx, cr.snapshotVersion(image))
	if err != nil {
		return false
	}
	now, err := cr.sampleVersion(ctx, cr.fileVersion(file, false))
	return err == nil && now.Shared(&then) > 0
}
