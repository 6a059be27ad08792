package link

import (
	"context"
	"io"
)

// File is a synchronous view of a session, for md's metadata. It accepts any offset and length. A write that covers
// part of a sector reads that sector first, so nothing else may write the sector meanwhile.
type File struct {
	ctx     context.Context
	session Session
}

// NewFile returns a view of s. Its calls return when ctx or the session ends. A write that is given up ends the
// session, because it may still be executed, and only the admission of a new session waits for that.
func NewFile(ctx context.Context, s Session) *File { return &File{ctx: ctx, session: s} }

// ReadAt implements io.ReaderAt.
func (f *File) ReadAt(p []byte, off int64) (int, error) {
	size := f.session.Disk().Size
	if off >= size {
		return 0, io.EOF
	}
	inside := p[:min(int64(len(p)), size-max(off, 0))]
	n, err := f.eachSpan(inside, off, func(part, sectors []byte, start, skip int64) error {
		if err := f.do(Read, sectors, start); err != nil {
			return err
		}
		copy(part, sectors[skip:])
		return nil
	})
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

// WriteAt implements io.WriterAt. The data is durable when it returns nil.
func (f *File) WriteAt(p []byte, off int64) (int, error) {
	return f.eachSpan(p, off, func(part, sectors []byte, start, skip int64) error {
		if len(part) < len(sectors) {
			if err := f.do(Read, sectors, start); err != nil {
				return err
			}
		}
		copy(sectors[skip:], part)
		return f.do(Write, sectors, start)
	})
}

// eachSpan divides p into parts that fit into one request. For each part it calls fn with a buffer for the whole
// sectors around it, the offset of these sectors, and that of the part within them. The buffer is new, because a
// request that the caller no longer waits for keeps its Data.
func (f *File) eachSpan(p []byte, off int64, fn func(part, sectors []byte, start, skip int64) error) (int, error) {
	if off < 0 {
		return 0, ErrInvalid
	}
	sector := f.session.Disk().LogicalSector
	n := 0
	for n < len(p) {
		skip := off % sector
		length := min(int64(len(p)-n), MaxTransfer-skip)
		sectors := Aligned(int((skip + length + sector - 1) / sector * sector))
		if err := fn(p[n:][:length], sectors, off-skip, skip); err != nil {
			return n, err
		}
		n += int(length)
		off += length
	}
	return n, nil
}

// waiter receives one request.
type waiter chan struct{}

func (w waiter) Complete([]*Request) { close(w) }

func (f *File) do(command Command, data []byte, off int64) error {
	if f.ctx.Err() != nil {
		return context.Cause(f.ctx)
	}
	completed := make(waiter)
	r := &Request{Command: command, Offset: off, Length: int64(len(data)), Data: data, Receiver: completed}
	f.session.Submit([]*Request{r})
	select {
	case <-completed:
		return r.Err
	case <-f.session.Done():
		return f.session.Err()
	case <-f.ctx.Done():
		if command == Write {
			f.session.Close()
		}
		return context.Cause(f.ctx)
	}
}
