package filesystem

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"lunar/datapath/device"
	"lunar/datapath/device/asfile"
	"lunar/datapath/layout"
)

// The check tools take a failed read for damage, and the repair tools then drop what they could not read, or give up.
// They do not say which sector has failed. So a check whose reads keep failing runs once more on a file that tests each
// failed sector. Only sectors that the tool has asked for can be found that way, and it asks only for metadata. A repair
// overwrites them with zeroes, which makes the disk replace them, and then treats them as any other damage.

// surveyTools read nothing ahead, which could include images' data.
var surveyTools = map[Type]fsckTool{
	XFS:  {args: []string{"xfs_repair", "-n", "-P", "-f"}},
	Ext4: {args: []string{"e2fsck", "-f", "-n", "-E", "readahead_kb=0"}},
}

// findUnreadable returns the metadata that cannot be read. With wholeLog it also reads all of XFS's log.
func findUnreadable(ctx context.Context, dev *device.Device, wholeLog bool) ([]layout.Range, error) {
	fs, err := detectType(dev)
	if err != nil {
		return nil, err
	}
	log, err := logRange(dev)
	if err != nil {
		return nil, err
	}
	f, err := asfile.OpenSurvey(dev)
	if err != nil {
		return nil, fmt.Errorf("search for bad sectors, which needs FUSE: %w", err)
	}
	tool := surveyTools[fs]
	_, _ = tool.run(ctx, extraFilePath, func(string) {}, f.Tree()) // only its reads count, even if it aborts
	if wholeLog {
		err = readThrough(ctx, f, log)
	}
	if err := errors.Join(err, f.Close(), ctx.Err()); err != nil {
		return nil, fmt.Errorf("search for bad sectors on %s: %w", dev.Path, err)
	}
	var ranges []layout.Range
	for _, at := range f.BadSectors() {
		if n := len(ranges); n > 0 && ranges[n-1].End() == at {
			ranges[n-1].Len += int64(dev.LogicalBlock)
		} else {
			ranges = append(ranges, layout.Range{Off: at, Len: int64(dev.LogicalBlock)})
		}
	}
	return ranges, nil
}

func readThrough(ctx context.Context, survey *asfile.File, r layout.Range) error {
	f, err := os.Open(ProcPath(survey.Tree()))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	buf := make([]byte, 128<<10)
	for at := r.Off; at < r.End() && ctx.Err() == nil; at += int64(len(buf)) {
		if _, err := f.ReadAt(buf[:min(int64(len(buf)), r.End()-at)], at); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
	}
	return nil
}

// logRange returns where the internal log of an XFS lies. It is empty for anything else.
func logRange(dev *device.Device) (layout.Range, error) {
	p := AlignedBuffer(4096)
	if _, err := dev.ReadAt(p, 0); err != nil {
		return layout.Range{}, fmt.Errorf("read the superblock of %s: %w", dev.Path, err)
	}
	return xfsLogRange(p), nil
}

// xfsLogRange computes logRange from the device's first 4 KiB.
func xfsLogRange(p []byte) layout.Range {
	const blockSizeAt, startAt, groupBlocksAt, blocksAt, groupBitsAt = 4, 48, 84, 96, 124
	word := func(at int) int64 { return int64(binary.BigEndian.Uint32(p[at:])) }
	start, bits, block := binary.BigEndian.Uint64(p[startAt:]), p[groupBitsAt], word(blockSizeAt)
	if string(p[:4]) != "XFSB" || start == 0 || start >= 1<<44 || bits > 31 || word(groupBlocksAt) > 1<<bits ||
		block > 64<<10 {
		return layout.Range{}
	}
	first := int64(start>>bits)*word(groupBlocksAt) + int64(start&(1<<bits-1))
	return layout.Range{Off: first * block, Len: word(blocksAt) * block}
}

// ClearUnreadable overwrites with zeroes what a Check has found unreadable, as the first step of a repair. If that
// includes a part of XFS's log and discardLog is false, it returns ErrDirtyLog and writes nothing.
func ClearUnreadable(dev *device.Device, unreadable []layout.Range, discardLog bool) (err error) {
	if len(unreadable) == 0 {
		return nil
	}
	log, err := logRange(dev)
	if err != nil {
		return err
	}
	if !discardLog && slices.ContainsFunc(unreadable, log.Overlaps) {
		return fmt.Errorf("a sector of the log is unreadable: %w", ErrDirtyLog)
	}
	claim, err := dev.Claim()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.StopWriting(), claim.Close()) }()
	for _, r := range unreadable {
		if err := clearRange(dev, r); err != nil {
			return fmt.Errorf("overwrite the bad sector at byte %d of %s: %w", r.Off, dev.Path, err)
		}
	}
	return dev.Sync()
}

// clearRange keeps the sectors that have become readable. It writes r at once, since a disk cannot replace a part of a
// physical sector.
func clearRange(dev *device.Device, r layout.Range) error {
	p := AlignedBuffer(int(r.Len))
	sector := AlignedBuffer(dev.LogicalBlock)
	for at := 0; at < len(p); at += len(sector) {
		if _, err := dev.ReadAt(sector, r.Off+int64(at)); err == nil {
			copy(p[at:], sector)
		} else if _, err := dev.ReadAt(sector, 0); err != nil { // the path has failed, so the sector may be good
			return err
		}
	}
	_, err := dev.WriteAt(p, r.Off)
	return err
}
