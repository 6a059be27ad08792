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
// failed sector. Only sectors that the tool has asked for can be found that way, and it asks only for metadata.
// Overwriting them with zeroes makes the disk replace them, and a repair then treats them as any other damage.
//
// That needs the administrator's consent. No test tells a bad sector from one that will return, and a block that the
// tool takes for metadata may hold an image's data according to a log that is not replayed yet.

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
		err = surveyRange(ctx, f, log)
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

func surveyRange(ctx context.Context, survey *asfile.File, r layout.Range) error {
	f, err := os.Open(ProcPath(survey.Tree()))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	return readThrough(ctx, f, r)
}

func isLogReadable(ctx context.Context, dev *device.Device) bool {
	log, err := logRange(dev)
	return err == nil && readThrough(ctx, dev, log) == nil
}

func readThrough(ctx context.Context, f io.ReaderAt, r layout.Range) error {
	buf := AlignedBuffer(128 << 10)
	for at := r.Off; at < r.End() && ctx.Err() == nil; at += int64(len(buf)) {
		if _, err := f.ReadAt(buf[:min(int64(len(buf)), r.End()-at)], at); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
	}
	return ctx.Err()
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
		} else if !isReadError(err) {
			return err
		} else if err := probeAround(dev, r); err != nil {
			return err
		}
	}
	_, err := dev.WriteAt(p, r.Off)
	return err
}

// probeAround fails if the path has failed or r lies in a larger part of the disk that is missing. r may be good then.
func probeAround(dev *device.Device, r layout.Range) error {
	sector := AlignedBuffer(dev.LogicalBlock)
	for _, at := range []int64{0, max(0, r.Off-asfile.MaxBadBytes), r.End() + asfile.MaxBadBytes} {
		if _, err := dev.ReadAt(sector, at); err != nil && !errors.Is(err, io.EOF) {
			return fmt.Errorf("byte %d is unreadable too, so a part of the disk may be missing: %w", at, err)
		}
	}
	return nil
}
