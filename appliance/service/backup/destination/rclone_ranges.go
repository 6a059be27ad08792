package destination

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"lunar/internal/clock"
)

// Each range costs a start of rclone and a round trip. A read that continues a range therefore asks for a longer range
// than it needs, and rclone reads ahead while the host handles the data.
const (
	minRange     = 1 << 20
	maxRange     = 256 << 20
	rangeGrowth  = 4
	maxRanges    = 4                // open at once
	maxRangeIdle = 10 * time.Second // later, the connection may be dead without notice

	rangeAttempts = 3
	rangePause    = 500 * time.Millisecond
)

// rangeStream is a part of a file that rclone prints.
type rangeStream struct {
	name            string
	at, end, length int64
	used            time.Time
	out             io.ReadCloser // nil once the range is closed
}

func (r *rangeStream) close() {
	if r.out != nil {
		_ = r.out.Close()
	}
	r.out = nil
}

func (s *rcloneStore) openRandom(ctx context.Context, name string) io.ReaderAt {
	if s.halfMoved(name) {
		name += partSuffix
	}
	size, listed := s.sizes[name]
	return readAtFunc(func(p []byte, off int64) (int, error) {
		if !listed || size < 0 || off+int64(len(p)) <= size {
			return s.readRange(ctx, name, p, off)
		}
		n, err := s.readRange(ctx, name, p[:max(0, size-off)], off)
		if err == nil {
			err = io.EOF // only the listing proves that a file is short
		}
		return n, err
	})
}

// readRange fills p. It repeats a failed read, unless that has used up the timeout.
func (s *rcloneStore) readRange(ctx context.Context, name string, p []byte, off int64) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	began := time.Now()
	for attempt := 1; ; attempt++ {
		err := s.tryRange(ctx, name, p, off)
		if err == nil {
			return len(p), nil
		}
		if attempt == rangeAttempts || time.Since(began) >= s.program.options.Timeout {
			return 0, err
		}
		if clock.Sleep(ctx, rangePause) != nil {
			return 0, err
		}
	}
}

func (s *rcloneStore) tryRange(ctx context.Context, name string, p []byte, off int64) (err error) {
	r, need := s.takeRange(name, off), int64(len(p))
	if r.out == nil || off+need > r.end || time.Since(r.used) > maxRangeIdle {
		r.close()
		r.length = max(need, min(r.length*rangeGrowth, maxRange))
		r.end = off + r.length
		r.out, err = s.program.stream(ctx, "cat", "-q", "--no-traverse", "--buffer-size=4M",
			fmt.Sprint("--offset=", off), fmt.Sprint("--count=", r.length), s.path(name))
		if err != nil {
			return err
		}
	}
	n, err := io.ReadFull(r.out, p)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		err = accessError{s.notDoneError("it read %d of %d bytes at offset %d of %s", n, need, off, name)}
	}
	if err != nil {
		r.close()
		return err
	}
	r.at += need
	r.used = time.Now()
	if r.at == r.end {
		r.close()
	}
	s.ranges = append(s.ranges, r)
	return nil
}

// takeRange removes and returns the range that a read at off continues. Otherwise it makes room for a new range.
func (s *rcloneStore) takeRange(name string, off int64) *rangeStream {
	if i := slices.IndexFunc(s.ranges, func(r *rangeStream) bool { return r.name == name && r.at == off }); i >= 0 {
		r := s.ranges[i]
		s.ranges = slices.Delete(s.ranges, i, i+1)
		return r
	}
	if len(s.ranges) == maxRanges {
		s.ranges[0].close()
		s.ranges = slices.Delete(s.ranges, 0, 1)
	}
	return &rangeStream{name: name, at: off}
}
