package wire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// layouts names a call of the service by a method expression, such as layouts.Stat.
type layouts = wirepb.LayoutsClient

// rpc is the type of such an expression.
type rpc[In, Out any] = func(layouts, context.Context, In, ...grpc.CallOption) (Out, error)

// call runs a call that has no result other than its error.
func (c *Client) call[In any](ctx context.Context, operation string, method rpc[In, *wirepb.Done], req In) error {
	_, err := c.ask(ctx, operation, method, req)
	return err
}

// ask runs a call and returns its reply. After an error the reply is nil, and its getters return zero values.
func (c *Client) ask[In, Out any](ctx context.Context, operation string, method rpc[In, *Out], req In) (*Out, error) {
	var reply *Out
	err := c.do(ctx, operation, func(ctx context.Context, api layouts) (err error) {
		reply, err = method(api, ctx, req)
		return err
	})
	return reply, err
}

// stream runs a call that replies with a stream, and calls each for every message on the caller's goroutine.
func (c *Client) stream[In, Out any](
	ctx context.Context, operation string, method rpc[In, grpc.ServerStreamingClient[Out]], req In, each func(*Out),
) error {
	return c.do(ctx, operation, func(ctx context.Context, api layouts) error {
		replies, err := method(api, ctx, req)
		if err != nil {
			return err
		}
		for {
			m, err := replies.Recv()
			switch {
			case errors.Is(err, io.EOF):
				return nil
			case err != nil:
				return err
			}
			each(m)
		}
	})
}

// Epoch returns the number of the coordinator's term.
func (c *Client) Epoch() uint64 { return c.opts.Epoch }

// Attach opens the image at path for h on this node and returns a grant for all of it. As with a
// local coordinator, h may be called before Attach returns.
func (c *Client) Attach(
	ctx context.Context, node protocol.NodeID, path string, h protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	if node != c.opts.Node {
		return protocol.Grant{}, 0, fmt.Errorf("attach %s: node %s through the client of %s: %w", path, node, c.opts.Node, unix.EPERM)
	}
	a := c.addImage(h)
	g, err := c.callAttach(ctx, path, a)
	if err != nil {
		c.undoAttach(a) //nolint:contextcheck // ctx may have ended, and the Detach has to be tried
		return protocol.Grant{}, 0, err
	}
	return g, protocol.HolderID(a.number), nil
}

func (c *Client) callAttach(ctx context.Context, path string, a *attachedImage) (g protocol.Grant, err error) {
	err = c.do(ctx, "attach "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		if _, err := api.Attach(ctx, &wirepb.AttachRequest{Holder: a.number, Path: []byte(path)}); err != nil {
			return err
		}
		select {
		case g = <-a.first:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	return g, err
}

// addImage registers h under a new holder number.
func (c *Client) addImage(h protocol.Holder) *attachedImage {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastHolder++
	a := newAttachedImage(c.lastHolder, h)
	c.attached[a.number] = a
	return a
}

// undoAttach cleans up after a failed Attach. The coordinator may have executed it, so a Detach
// follows in the background. If that fails too, the next Hello detaches the holder.
func (c *Client) undoAttach(a *attachedImage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.attached, a.number)
	if c.ctx.Err() != nil {
		return
	}
	c.group.Go(func() {
		ctx, cancel := context.WithTimeout(c.ctx, c.opts.Timing.Connect)
		defer cancel()
		// the abandoned Attach is still running
		for errors.Is(c.callDetach(ctx, a.number), unix.EBUSY) {
			select {
			case <-time.After(minBackoff):
			case <-ctx.Done():
			}
		}
	})
}

// Detach undoes Attach. The holder must have no I/O in flight.
func (c *Client) Detach(ctx context.Context, _ protocol.Call, h protocol.HolderID) error {
	if err := c.callDetach(ctx, uint32(h)); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.attached, uint32(h))
	return nil
}

// Regrant asks again for a range that the holder has forgotten.
func (c *Client) Regrant(ctx context.Context, _ protocol.Call, h protocol.HolderID, r layout.Range) error {
	return c.call(ctx, "regrant", layouts.Regrant, &wirepb.RegrantRequest{Holder: uint32(h), Range: rangeOut(r)})
}

// Delegate asks for read delegations.
func (c *Client) Delegate(
	ctx context.Context, _ protocol.Call, h protocol.HolderID, window layout.Range,
) (protocol.Delegation, error) {
	request := &wirepb.DelegateRequest{Holder: uint32(h), Range: rangeOut(window)}
	reply, err := c.ask(ctx, "delegate", layouts.Delegate, request)
	if err != nil {
		return protocol.Delegation{}, err
	}
	return delegationIn(window, reply)
}

func (c *Client) callDetach(ctx context.Context, number uint32) error {
	return c.call(ctx, "detach", layouts.Detach, &wirepb.DetachRequest{Holder: number})
}

// Acknowledge reports that all images open on this node are attached under epoch.
func (c *Client) Acknowledge(ctx context.Context, node protocol.NodeID, epoch uint64) error {
	if node != c.opts.Node {
		return fmt.Errorf("acknowledge: node %s through the client of %s: %w", node, c.opts.Node, unix.EPERM)
	}
	return c.call(ctx, "acknowledge", layouts.Acknowledge, &wirepb.AcknowledgeRequest{Epoch: epoch})
}

// Read forwards to the DataPath.
func (c *Client) Read(ctx context.Context, call protocol.Call, p []byte, off int64) error {
	return c.opts.Data.Read(ctx, call, p, off)
}

// Write forwards to the DataPath.
func (c *Client) Write(ctx context.Context, call protocol.Call, p []byte, off int64, fua bool) error {
	return c.opts.Data.Write(c.stateLimit(ctx), call, p, off, fua)
}

// Flush forwards to the DataPath.
func (c *Client) Flush(ctx context.Context, call protocol.Call) error {
	return c.opts.Data.Flush(ctx, call)
}

// Unmap forwards to the DataPath.
func (c *Client) Unmap(ctx context.Context, call protocol.Call, ranges []layout.Range) error {
	return c.opts.Data.Unmap(c.stateLimit(ctx), call, ranges)
}

// WriteBytes stores p at off, with any alignment. A write beyond the end grows the image.
func (c *Client) WriteBytes(ctx context.Context, call protocol.Call, p []byte, off int64) error {
	return c.call(ctx, "write", layouts.WriteBytes, &wirepb.WriteBytesRequest{Call: callOut(call), Off: off, Data: p})
}

// CompareAndWrite writes data at off if the present content equals expect, atomically; miscompare
// is the first byte that differs, or -1.
func (c *Client) CompareAndWrite(
	ctx context.Context, call protocol.Call, expect, data []byte, off int64, fua bool,
) (miscompare int, err error) {
	m := &wirepb.CompareAndWriteRequest{Call: callOut(call), Off: off, Expect: expect, Data: data, Fua: fua,
		Slot: call.Once.Slot, Serial: call.Once.Serial}
	reply, err := c.ask(ctx, "compare and write", layouts.CompareAndWrite, m)
	if err != nil {
		return -1, err
	}
	return int(reply.GetMiscompare()), nil
}

// Copy makes r.Len bytes at off of one image equal to r of another, by sharing blocks.
func (c *Client) Copy(ctx context.Context, to protocol.Call, off int64, from protocol.Call, r layout.Range) error {
	req := &wirepb.CopyRequest{To: callOut(to), Off: off, From: callOut(from), Range: rangeOut(r)}
	return c.call(ctx, "copy", layouts.Copy, req)
}

// Mapped reports whether the byte at off is allocated, and for how many bytes that stays so.
func (c *Client) Mapped(ctx context.Context, call protocol.Call, off int64) (mapped bool, n int64, err error) {
	reply, err := c.ask(ctx, "mapped", layouts.Mapped, &wirepb.MappedRequest{Call: callOut(call), Off: off})
	return !reply.GetHole(), reply.GetLen(), err
}

// Create makes an image; o.Progress is called on the caller's goroutine.
func (c *Client) Create(ctx context.Context, m protocol.Meta, path string, o protocol.CreateOptions) error {
	req := &wirepb.CreateRequest{Meta: metaOut(m), Path: []byte(path), Size: o.Size,
		Thick: o.Thick, Eager: o.Eager, Progress: o.Progress != nil}
	return c.stream(ctx, "create "+path, layouts.Create, req, func(p *wirepb.Progress) {
		if o.Progress != nil {
			o.Progress(p.GetBytes())
		}
	})
}

// Delete removes an image.
func (c *Client) Delete(ctx context.Context, m protocol.Meta, path string) error {
	return c.call(ctx, "delete "+path, layouts.Delete, &wirepb.DeleteRequest{Meta: metaOut(m), Path: []byte(path)})
}

// Rename gives an image another path.
func (c *Client) Rename(ctx context.Context, m protocol.Meta, from, to string) error {
	req := &wirepb.RenameRequest{Meta: metaOut(m), From: []byte(from), To: []byte(to)}
	return c.call(ctx, "rename "+from, layouts.Rename, req)
}

// Resize changes an image's size.
func (c *Client) Resize(ctx context.Context, m protocol.Meta, path string, size int64, force bool) error {
	req := &wirepb.ResizeRequest{Meta: metaOut(m), Path: []byte(path), Size: size, Force: force}
	return c.call(ctx, "resize "+path, layouts.Resize, req)
}

// Clone makes an image that shares the blocks of another.
func (c *Client) Clone(ctx context.Context, m protocol.Meta, from, to string) error {
	req := &wirepb.CloneRequest{Meta: metaOut(m), From: []byte(from), To: []byte(to)}
	return c.call(ctx, "clone "+from, layouts.Clone, req)
}

// List describes every image.
func (c *Client) List(ctx context.Context) (all []protocol.Stat, err error) {
	err = c.stream(ctx, "list", layouts.List, &wirepb.ListRequest{}, func(p *wirepb.StatPage) {
		for _, s := range p.GetImages() {
			all = append(all, statIn(s))
		}
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// Stat describes one image.
func (c *Client) Stat(ctx context.Context, path string) (protocol.Stat, error) {
	m, err := c.ask(ctx, "stat "+path, layouts.Stat, &wirepb.StatRequest{Path: []byte(path)})
	return statIn(m), err
}

// Space returns the size and free space of the volume.
func (c *Client) Space(ctx context.Context) (protocol.Space, error) {
	m, err := c.ask(ctx, "space", layouts.Space, &wirepb.SpaceRequest{})
	return protocol.Space{Size: m.GetSize(), Free: m.GetFree(), Sealed: m.GetSealed(),
		SnapshotReserve: m.GetSnapshotReserve()}, err
}

// Steps returns a number that changes while long work on the files, or on the volume, makes progress.
func (c *Client) Steps(ctx context.Context, files ...protocol.ImageID) (uint64, error) {
	r := &wirepb.SpaceRequest{StepsOnly: true}
	for _, id := range files {
		r.StepsOf = append(r.StepsOf, uint64(id))
	}
	m, err := c.ask(ctx, "steps", layouts.Space, r)
	return m.GetSteps(), err
}
