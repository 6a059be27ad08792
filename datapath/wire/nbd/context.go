package nbd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Bounds of metadata contexts.
const (
	maxExtents  = 8192 // per context in a BLOCK_STATUS reply; the client requests the rest
	maxContexts = 16   // of an export
)

// DirtyBitmap is the prefix of a bitmap's metadata context, as in QEMU's docs/interop/nbd.txt.
const DirtyBitmap = "qemu:dirty-bitmap:"

// stateDirty is QEMU's flag for a range that has changed.
const stateDirty = 1 << 0

// BitmapExport is the optional interface of an Export that has dirty bitmaps.
type BitmapExport interface {
	// Bitmaps returns their names, which must not change while the export is open. At most 15 are
	// offered.
	Bitmaps() []string
	// Marks calls each for the parts of a range, in order and without gaps, until it returns false.
	Marks(ctx context.Context, bitmap string, off, n int64, each func(Mark) bool) error
}

// Mark is a run of bytes that have the same value in a bitmap.
type Mark struct {
	Len    int64 // bytes
	Marked bool
}

// metaSelection holds the contexts of the client's latest SET_META_CONTEXT.
type metaSelection struct {
	export   string
	contexts []string
}

// contextsOf returns the names of an export's metadata contexts.
func contextsOf(x Export) []string {
	out := []string{metaAllocation}
	marked, ok := x.(BitmapExport)
	if !ok {
		return out
	}
	for _, name := range marked.Bitmaps() {
		if full := DirtyBitmap + name; len(full) <= maxString && len(out) < maxContexts {
			out = append(out, full)
		}
	}
	return out
}

// match returns the contexts in has that the queries select. When listing, a query may be just a
// namespace, and no query selects all.
func (m metaRequest) match(has []string, listing bool) (out []string) {
	if listing && len(m.queries) == 0 {
		return has
	}
	for _, name := range has {
		if slices.ContainsFunc(m.queries, func(q string) bool {
			return q == name || listing && slices.Contains([]string{"base:", "qemu:", DirtyBitmap}, q) && strings.HasPrefix(name, q)
		}) {
			out = append(out, name)
		}
	}
	return out
}

// ignoresExport reports whether the reply is the same for every export.
func (m metaRequest) ignoresExport(listing bool) bool {
	return !(listing && len(m.queries) == 0) &&
		!slices.ContainsFunc(m.queries, func(q string) bool { return strings.HasPrefix(q, "qemu:") })
}

// metaContext answers LIST_META_CONTEXT and SET_META_CONTEXT.
func (h *serverHandshake) metaContext(o optionRequest) (bool, error) {
	m, ok := parseMeta(o.data)
	setting := o.kind == optSetMeta
	if setting {
		h.meta = metaSelection{}
	}
	if !ok || !h.structured {
		return false, h.reply(o, repInvalid, "malformed, or before STRUCTURED_REPLY")
	}
	has, err := h.contexts(m, !setting)
	if err != nil {
		return false, h.reply(o, refusal(err), err.Error())
	}
	chosen := m.match(has, !setting)
	var b []byte
	for i, name := range chosen {
		id := uint32(0)
		if setting {
			id = uint32(i + 1)
		}
		b = appendOptionReply(b, o.kind, repMeta, append(be.AppendUint32(nil, id), name...))
	}
	if setting {
		h.meta = metaSelection{export: m.name, contexts: chosen}
	}
	_, err = h.wire.Write(appendOptionReply(b, o.kind, repAck, nil))
	return false, err
}

// contexts returns the contexts of the requested export. It opens the export only if the reply
// depends on it.
func (h *serverHandshake) contexts(m metaRequest, listing bool) ([]string, error) {
	if m.ignoresExport(listing) {
		return []string{metaAllocation}, nil
	}
	x, err := h.open(m.name)
	if err != nil {
		return nil, err
	}
	return contextsOf(x), x.Close()
}

// doStatus answers BLOCK_STATUS: a chunk for each context that was selected.
func doStatus(ctx context.Context, c *serverConn, op *serverOp) error {
	limit := maxExtents
	if op.flags&cmdReqOne != 0 {
		limit = 1
	}
	op.chunks = make([]byte, 0, 128)
	for i, name := range c.contexts {
		d := statusBuilder{left: int64(op.length), limit: limit, bytes: op.chunks}
		head := d.begin(uint32(i + 1))
		if err := c.status(ctx, name, op, &d); err != nil {
			op.chunks = nil
			return err
		}
		k := chunkHeader{0, chunkStatus, op.cookie, uint32(len(d.bytes) - head - structuredSize)}
		if i == len(c.contexts)-1 {
			k.flags = chunkDone
		}
		k.put(d.bytes[head:])
		op.chunks = d.bytes
	}
	return nil
}

// status collects one context's descriptors for an operation's range.
func (c *serverConn) status(ctx context.Context, name string, op *serverOp, d *statusBuilder) (err error) {
	off, n := int64(op.off), int64(op.length)
	bitmap, isBitmap := strings.CutPrefix(name, DirtyBitmap)
	switch marked, ok := c.export.(BitmapExport); {
	case !isBitmap:
		err = c.export.Status(ctx, off, n, func(e Extent) bool { return d.add(e.Len, e.state()) })
	case ok:
		err = marked.Marks(ctx, bitmap, off, n, func(m Mark) bool { return d.add(m.Len, m.state()) })
	}
	if err == nil && d.count == 0 {
		return fmt.Errorf("no status of %d bytes at %d in %s: %w", n, off, name, unix.EIO)
	}
	return err
}

func (e Extent) state() (s uint32) {
	if e.Hole {
		s |= stateHole
	}
	if e.Zero {
		s |= stateZero
	}
	return s
}

func (m Mark) state() uint32 {
	if m.Marked {
		return stateDirty
	}
	return 0
}

// statusBuilder encodes BLOCK_STATUS descriptors, merging neighbours with equal state.
type statusBuilder struct {
	bytes        []byte
	left         int64
	count, limit int
	last         uint32
}

// begin reserves room for a chunk header, appends the context's ID and returns the header's offset.
func (d *statusBuilder) begin(id uint32) (head int) {
	head = len(d.bytes)
	d.bytes = append(d.bytes, make([]byte, structuredSize)...)
	d.bytes = be.AppendUint32(d.bytes, id)
	return head
}

// add appends the state of the next n bytes and reports whether more is wanted.
func (d *statusBuilder) add(n int64, state uint32) bool {
	n = min(n, d.left)
	if n <= 0 {
		return d.left > 0
	}
	switch {
	case d.count > 0 && state == d.last:
		at := d.bytes[len(d.bytes)-8:]
		be.PutUint32(at, be.Uint32(at)+uint32(n))
	case d.count == d.limit:
		return false
	default:
		d.bytes = be.AppendUint32(be.AppendUint32(d.bytes, uint32(n)), state)
		d.count, d.last = d.count+1, state
	}
	d.left -= n
	return d.left > 0
}
