package filesystem

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

// xfs_repair -L discards the log before it changes anything else, so the log itself is the only sure trace of a run that
// was interrupted. xfsprogs fills a log that it formats with records of its own. The kernel's first record follows one of
// them, and both stay until the log wraps around. That record has a random transaction ID, and so tells one formatted
// log from another. Its digest is the log's origin.
//
// The root folder stores the origin that the coordinator has last accepted. Another origin shows a new log, however often
// it was mounted since. A crash, an unmount or a repair that keeps the log does not change the origin, and a log that
// has wrapped around has none.
//
// Without -L, xfs_repair formats a clean log if garbage in a block reads as a later log sequence number. That loses
// nothing, but only the caller of the tool can tell it from -L: see Findings.CleanLog.

const logAttribute = "trusted.lunar.log"

// Origins that are not the digest of a record.
const (
	noOrigin      = "-"      // the kernel has overwritten the records of xfsprogs, or this is not XFS
	unusedOrigin  = "unused" // the kernel has written nothing yet
	unknownOrigin = "?"      // its first record is unreadable
)

// readLogOrigin returns the origin of the log on dev.
func readLogOrigin(dev *device.Device) (string, error) {
	log, err := logRange(dev)
	if err != nil || log.Len == 0 {
		return noOrigin, err
	}
	first, err := readLogBlock(dev, log.Off)
	if err != nil { // the kernel needs this block too
		return "", err
	}
	at := first.neighbour(log.Len)
	if at == 0 {
		return noOrigin, nil
	}
	other, err := readLogBlock(dev, log.Off+at)
	if err != nil {
		return unknownOrigin, probeEnds(dev, log.End())
	}
	return originOf(first, other), nil
}

// usedLogOrigin returns the origin of the log on dev, or "" unless it is certain that the kernel has used this log.
func usedLogOrigin(dev *device.Device) string {
	origin, err := readLogOrigin(dev)
	if err != nil || origin == unusedOrigin || origin == unknownOrigin || origin == noOrigin && !logHasWrapped(dev) {
		return ""
	}
	return origin
}

// logHasWrapped tells a log that has wrapped around from one that an interrupted xfs_repair -L has zeroed. Neither has
// an origin.
func logHasWrapped(dev *device.Device) bool {
	log, err := logRange(dev)
	if err != nil || log.Len == 0 {
		return false
	}
	first, err := readLogBlock(dev, log.Off)
	if err != nil || first.isFormatted() || first.cycle() < 2 {
		return false
	}
	last, err := readLogBlock(dev, log.End()-logBlock)
	return err == nil && (last.cycle() == first.cycle() || last.cycle() == first.cycle()-1)
}

const logBlock = 512

func readLogBlock(dev *device.Device, off int64) (block logHeader, err error) {
	p := AlignedBuffer(max(dev.LogicalBlock, logBlock))
	within := off % int64(len(p))
	for try := range ioTries {
		if try > 0 {
			time.Sleep(ioPause)
		}
		if _, err = dev.ReadAt(p, off-within); err == nil {
			return p[within:][:logBlock], nil
		}
	}
	return nil, fmt.Errorf("read the log of %s: %w", dev.Path, err)
}

// logHeader is a block of the log that may hold a struct xlog_rec_header.
type logHeader []byte

// maxLogRecord is also the length of the records with which xfs_repair fills a log.
const maxLogRecord = 256 << 10

func (h logHeader) word(at int) int64 { return int64(binary.BigEndian.Uint32(h[at:])) }
func (h logHeader) isHeader() bool    { return h.word(0) == 0xfeedbabe }
func (h logHeader) operations() int64 { return h.word(40) }

// isFormatted reports whether xfsprogs has written the record, which its fixed transaction ID shows.
func (h logHeader) isFormatted() bool {
	return h.isHeader() && h.operations() == 1 && h.word(44) == 0xb0c0d0d0
}

// cycle counts how often the log had wrapped around when the block was written.
func (h logHeader) cycle() int64 {
	if h.isHeader() {
		return h.word(4)
	}
	return h.word(0)
}

// neighbour returns the offset of the block that gives the origin together with h, the log's first block, or 0.
func (h logHeader) neighbour(logLen int64) (at int64) {
	const lengthAt, previousAt, sizeAt, perHeader = 12, 36, 320, 32 << 10
	switch {
	case h.isFormatted(): // after mkfs, the kernel continues behind it
		at = max(1, (h.word(sizeAt)+perHeader-1)/perHeader)*logBlock + h.word(lengthAt)
	case h.isHeader() && h.operations() > 0: // after xfs_repair, the kernel overwrites it
		at = h.word(previousAt) * logBlock
	case h.isHeader(): // a mount has cleared the blocks that it will write first
		at = (logLen - 1) / maxLogRecord * maxLogRecord
	}
	if at%logBlock != 0 || at >= logLen {
		return 0
	}
	return at
}

// originOf returns the origin of a log from its first block and that block's neighbour.
func originOf(first, other logHeader) string {
	var record logHeader // the kernel's first
	switch {
	case first.isFormatted() && other.cycle() < first.cycle(), other.isFormatted() && first.operations() == 0:
		return unusedOrigin
	case first.isFormatted() && other.cycle() == first.cycle() && other.isHeader() && other.operations() > 0:
		record = other
	case !first.isFormatted() && other.isFormatted():
		record = first
	default:
		return noOrigin
	}
	digest := sha256.Sum256(record)
	return fmt.Sprintf("%x", digest[:8])
}

// LogDiscarded reports whether XFS's log was replaced by an empty one since the last AcceptLog, so that committed changes
// may be lost. That includes an interrupted xfs_repair -L, and xfs_admin -U. Call it before the volume is changed.
//
// An unreadable origin is no evidence, and is never accepted: the next mount that can read it decides.
//
// cleanLog is Findings.CleanLog if this mount directly follows a Repair, and otherwise "". If that repair has formatted
// the log, the log before it decides.
func (m *Mount) LogDiscarded(cleanLog string) (bool, error) {
	if m.logOrigin == noOrigin || m.logOrigin == unknownOrigin {
		return false, nil
	}
	accepted, err := m.acceptedOrigin()
	if err != nil {
		return false, err
	}
	if accepted != "" && m.logOrigin == unusedOrigin {
		return cleanLog != accepted && cleanLog != noOrigin, nil
	}
	if accepted != "" {
		return accepted != m.logOrigin, nil
	}
	if m.logOrigin != unusedOrigin {
		return false, nil
	}
	names := make([]byte, MaxXattr)
	n, err := ListXattrs(m.root, names) // a new volume has none; release 0.8 stores no origin
	if err != nil {
		return false, fmt.Errorf("list the attributes of the root folder: %w", err)
	}
	return strings.Contains(string(names[:n]), "trusted.lunar."), nil
}

func (m *Mount) acceptedOrigin() (string, error) {
	buf := make([]byte, 64)
	n, err := GetXattr(m.root, logAttribute, buf)
	if errors.Is(err, unix.ENODATA) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("read %s: %w", logAttribute, err)
	}
	return string(buf[:n]), nil
}

// AcceptLog makes LogDiscarded false for later mounts. The caller has durably acted on its result.
func (m *Mount) AcceptLog() error {
	if m.fs != XFS || m.logOrigin == unknownOrigin {
		return nil
	}
	accepted, err := m.acceptedOrigin()
	if err != nil || accepted != "" && m.logOrigin == noOrigin {
		return err
	}
	if accepted == m.logOrigin && accepted != unusedOrigin {
		return nil
	}
	// This change makes the kernel write its first record, if there was none or the recovery has dropped a torn one.
	if err := m.storeOrigin(m.logOrigin); err != nil {
		return err
	}
	origin, err := readLogOrigin(m.dev)
	if err != nil || origin == m.logOrigin || origin == unknownOrigin {
		return err
	}
	return m.storeOrigin(origin)
}

func (m *Mount) storeOrigin(origin string) error {
	if err := unix.Fsetxattr(int(m.root.Fd()), logAttribute, []byte(origin), 0); err != nil {
		return fmt.Errorf("set %s: %w", logAttribute, err)
	}
	return SyncFile(m.root)
}
