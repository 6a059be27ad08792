package nbd

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// serverOp is a request in flight at the server, and then its reply.
type serverOp struct {
	requestHeader
	buf     *poolBuffer // payload in or out; nil without
	errno   Errno
	message string // explains errno to the client
	chunks  []byte // an encoded BLOCK_STATUS reply, or nil
	head    [structuredSize + 8]byte
}

var operations = sync.Pool{New: func() any { return new(serverOp) }}

func newServerOp(r requestHeader) *serverOp {
	op := operations.Get().(*serverOp) //nolint:errcheck // New makes nothing else
	op.requestHeader = r
	return op
}

// free recycles an operation that is no longer referenced.
func (op *serverOp) free() {
	*op = serverOp{}
	operations.Put(op)
}

// data returns the payload.
func (op *serverOp) data() []byte {
	if op.buf == nil {
		return nil
	}
	return op.buf.whole[:op.length]
}

// commandSpec describes how the server validates and executes a command.
type commandSpec struct {
	flags  uint16 // allowed ones
	beyond Errno  // when the range ends beyond the export
	writes bool
	ranged bool // off and length are a range
	do     func(ctx context.Context, c *serverConn, op *serverOp) error
}

// commands holds the supported commands, except DISC, which the reader handles.
var commands = map[uint16]*commandSpec{
	cmdRead:  {cmdFUA | cmdDF, EINVAL, false, true, doRead},
	cmdWrite: {cmdFUA, ENOSPC, true, true, doWrite},
	cmdFlush: {cmdFUA, 0, false, false, func(ctx context.Context, c *serverConn, _ *serverOp) error { return c.export.Flush(ctx) }},
	cmdTrim:  {cmdFUA, EINVAL, true, true, doTrim},
	// An export has no cache that could be filled.
	cmdCache:       {cmdFUA, EINVAL, false, true, func(context.Context, *serverConn, *serverOp) error { return nil }},
	cmdWriteZeroes: {cmdFUA | cmdNoHole | cmdFastZero, ENOSPC, true, true, doZero},
	cmdBlockStatus: {cmdFUA | cmdReqOne, EINVAL, false, true, doStatus},
}

// check validates a request. It returns 0, or an errno and a message.
func (c *serverConn) check(r requestHeader) (Errno, string) {
	k := commands[r.command]
	switch {
	case k == nil:
		return EINVAL, fmt.Sprintf("command %d is not known", r.command)
	case r.flags&^k.flags != 0 || r.flags&cmdDF != 0 && !c.structured:
		return EINVAL, fmt.Sprintf("flags %#x do not go with command %d", r.flags, r.command)
	case k.writes && c.flags&ReadOnly != 0:
		return EPERM, "the export is read-only"
	case !k.ranged:
		return 0, ""
	case r.command == cmdRead && r.length > MaxPayload:
		return EOVERFLOW, fmt.Sprintf("a read of %d bytes, at most %d", r.length, MaxPayload)
	case r.command == cmdBlockStatus && (len(c.contexts) == 0 || r.length == 0):
		return EINVAL, "BLOCK_STATUS of nothing, or without a metadata context"
	}
	size := uint64(max(c.export.Size(), 0))
	if r.off > size || uint64(r.length) > size-r.off {
		return k.beyond, fmt.Sprintf("%d bytes at %d are beyond the export's %d", r.length, r.off, size)
	}
	if (r.off|uint64(r.length))&uint64(c.block-1) != 0 {
		return EINVAL, fmt.Sprintf("%d bytes at %d are not in units of %d", r.length, r.off, c.block)
	}
	return 0, ""
}

func (c *serverConn) execute(ctx context.Context, op *serverOp) {
	err := ctx.Err()
	if err == nil {
		err = commands[op.command].do(ctx, c, op)
	}
	if err == nil {
		return
	}
	if op.errno, op.message = errnoOf(err), err.Error(); c.ctx.Err() != nil && errors.Is(err, context.Canceled) {
		op.errno = ESHUTDOWN
	}
	if op.errno == ENOTSUP && op.flags&cmdFastZero == 0 { // allowed only with FAST_ZERO
		op.errno = EINVAL
	}
}

func doRead(ctx context.Context, c *serverConn, op *serverOp) error {
	return c.export.Read(ctx, op.data(), int64(op.off))
}

func doWrite(ctx context.Context, c *serverConn, op *serverOp) error {
	return c.export.Write(ctx, op.data(), int64(op.off), op.flags&cmdFUA != 0)
}

func doTrim(ctx context.Context, c *serverConn, op *serverOp) error {
	return c.flushIfFUA(ctx, op, c.export.Trim(ctx, int64(op.off), int64(op.length)))
}

func doZero(ctx context.Context, c *serverConn, op *serverOp) error {
	o := ZeroOptions{NoHole: op.flags&cmdNoHole != 0, Fast: op.flags&cmdFastZero != 0}
	return c.flushIfFUA(ctx, op, c.export.WriteZeroes(ctx, int64(op.off), int64(op.length), o))
}

// flushIfFUA emulates FUA for the methods of Export that lack it.
func (c *serverConn) flushIfFUA(ctx context.Context, op *serverOp, err error) error {
	if err != nil || op.flags&cmdFUA == 0 {
		return err
	}
	return c.export.Flush(ctx)
}
