package timeseries

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// segmentName has a serial number, and the start of the segment's period in Unix seconds.
const segmentName = "%010d_%d.v1"

// segmentLog is a folder of append-only files, each for one period.
//
// Files are deleted in the order of their creation, when there are too many files or bytes. The clock has no say:
// expiry by age would erase the whole history when the clock jumps a year ahead for a minute (TestClockJumps).
type segmentLog struct {
	dir      string
	period   int64 // seconds
	maxFiles int
	maxBytes int64

	active  segment        // the file that was appended to last, as it was left
	indexes map[string]int // of the names in active
}

type segment struct{ serial, start, size int64 }

func (l *segmentLog) path(s segment) string {
	return filepath.Join(l.dir, fmt.Sprintf(segmentName, s.serial, s.start))
}

// list returns the segments in the order of their creation.
func (l *segmentLog) list() (all []segment, _ error) {
	entries, err := os.ReadDir(l.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		var s segment
		_, _ = fmt.Sscanf(e.Name(), segmentName, &s.serial, &s.start) // the name is compared below
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() && filepath.Base(l.path(s)) == e.Name() {
			s.size = info.Size()
			all = append(all, s)
		}
	}
	return all, err
}

func (l *segmentLog) read(s segment, buffer *bytes.Buffer) (segmentContent, error) {
	f, err := os.Open(l.path(s))
	if err != nil {
		return segmentContent{}, err
	}
	defer func() { _ = f.Close() }()
	buffer.Reset()
	buffer.Grow(int(min(s.size, l.maxBytes)) + bytes.MinRead)
	_, err = buffer.ReadFrom(io.LimitReader(f, l.maxBytes))
	return decodeSegment(buffer.Bytes()), err
}

// scan calls fn with each segment's frames that start in [from, until). It reports whether it met damage.
func (l *segmentLog) scan(from, until int64, fn func(segmentContent)) (damaged bool) {
	all, err := l.list()
	damaged = err != nil
	var buffer bytes.Buffer
	for _, s := range all {
		if s.start >= until || s.start+l.period <= from {
			continue
		}
		c, err := l.read(s, &buffer)
		if err != nil || int64(c.length) != s.size {
			c.hasGap = true
			l.active = segment{} // the next append checks its file
		}
		damaged = damaged || c.hasGap
		c.end = s.start + l.period
		c.frames = slices.DeleteFunc(c.frames, func(f frame) bool { return f.start < from || f.start >= until })
		fn(c)
	}
	return damaged
}

// activate reads the names of a segment, and replaces a damaged end with a gap marker.
func (l *segmentLog) activate(s segment) error {
	var c segmentContent
	if s.size > 0 {
		var err error
		if c, err = l.read(s, &bytes.Buffer{}); err != nil {
			return err
		}
	}
	if intact := int64(c.length); intact != s.size {
		if err := os.Truncate(l.path(s), intact); err != nil {
			return err
		}
		marker := gapMarker()
		if err := l.write(s, marker); err != nil {
			return err
		}
		s.size = intact + int64(len(marker))
	}
	l.active = s
	l.indexes = map[string]int{}
	for i, name := range c.names {
		l.indexes[name] = i
	}
	return os.MkdirAll(l.dir, 0o700)
}

// append adds a frame. It does not sync, because the cluster database shares the disk.
func (l *segmentLog) append(start int64, seconds float32, rows map[string]values) error {
	return l.appendEncoded(start, func() []byte { return encodeFrame(l.indexes, start, seconds, rows) })
}

// appendEncoded calls encode once the segment for start is active.
func (l *segmentLog) appendEncoded(start int64, encode func() []byte) error {
	others, err := l.list()
	if err != nil {
		return err
	}
	s := segment{serial: 1, start: start - start%l.period}
	if i := slices.IndexFunc(others, func(o segment) bool { return o.start == s.start }); i >= 0 {
		s = others[i]
		others = slices.Delete(others, i, i+1)
	} else if len(others) > 0 {
		s.serial = others[len(others)-1].serial + 1
	}
	if s != l.active || l.indexes == nil {
		if err := l.activate(s); err != nil {
			return err
		}
	}
	data := encode()
	l.active.size += int64(len(data)) // after a failure the sizes differ, and the file is read again
	if err := l.makeRoom(others); err != nil {
		return err
	}
	return l.write(s, data)
}

func (l *segmentLog) write(s segment, data []byte) error {
	f, err := os.OpenFile(l.path(s), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// makeRoom deletes the oldest of the other segments until the active segment fits.
func (l *segmentLog) makeRoom(others []segment) error {
	total := l.active.size
	if total > l.maxBytes {
		return fmt.Errorf("%s has reached its size limit", l.path(l.active))
	}
	for _, s := range others {
		total += s.size
	}
	for ; len(others) >= l.maxFiles || total > l.maxBytes; others = others[1:] {
		if err := os.Remove(l.path(others[0])); err != nil {
			return err
		}
		total -= others[0].size
	}
	return nil
}
