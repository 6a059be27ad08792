package gateproc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxCalls bounds the unanswered calls in each direction, including those whose callers have given up.
	maxCalls = 4 * maxArrays
	// maxMessage bounds a request or a reply, in bytes.
	maxMessage = 4 << 20
	// closeDelay is how long a failed call waits for the channel to close.
	closeDelay = time.Second
)

// ErrLost means that the process has ended, or has been killed.
var ErrLost = errors.New("the gate process is lost")

// semaphore admits as many holders as its capacity. A nil semaphore admits all.
type semaphore chan struct{}

func (s semaphore) acquire(ctx context.Context) error {
	if s == nil || ctx.Err() != nil {
		return context.Cause(ctx)
	}
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s semaphore) release() {
	if s != nil {
		<-s
	}
}

// controlSocket is one end of the socket between lunard and the process. Its packets carry only descriptors: each call
// brings a socket of its own, for one request and one reply in JSON. So calls need no numbers, and none waits behind
// another. A caller cancels by shutting its direction of that socket down.
type controlSocket struct {
	conn   *net.UnixConn
	calls  semaphore
	ctx    context.Context // ends when the other side is gone
	cancel context.CancelCauseFunc
}

type handler func(context.Context, request) (reply, error)

func newControlSocket(conn *net.UnixConn) *controlSocket {
	c := &controlSocket{conn: conn, calls: make(semaphore, maxCalls)}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

// close ends all calls. The first reason stays.
func (c *controlSocket) close(reason error) {
	c.cancel(fmt.Errorf("%w: %s", ErrLost, reason.Error())) // an io.EOF must not pass for the end of a disk
	_ = c.conn.Close()
}

func socketPair(kind int) (ours *net.UnixConn, theirs *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	theirs = os.NewFile(uintptr(pair[1]), "socket")
	if ours, err = takeSocket(os.NewFile(uintptr(pair[0]), "socket")); err != nil {
		return nil, nil, errors.Join(err, theirs.Close())
	}
	return ours, theirs, nil
}

// takeSocket turns f into a connection, and closes f.
func takeSocket(f *os.File) (*net.UnixConn, error) {
	defer func() { _ = f.Close() }()
	conn, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	local, ok := conn.(*net.UnixConn)
	if !ok {
		return nil, errors.Join(errors.New("it is not a Unix socket"), conn.Close())
	}
	return local, nil
}

// withDescriptor calls use while f cannot be closed. Unlike f.Fd, it never makes the duplicates of f blocking.
func withDescriptor(f *os.File, use func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var result error
	if err := raw.Control(func(fd uintptr) { result = use(int(fd)) }); err != nil {
		return err
	}
	return result
}

// call returns the reply to r, unless ctx ends first. It holds turn until the other side has finished, even then.
// Otherwise a Remove that was given up could arrive after the next Open, and close the new gate.
func (c *controlSocket) call(ctx context.Context, turn semaphore, r request) (reply, error) {
	body, err := json.Marshal(r) // now, because the caller may reuse r.Data
	if err != nil {
		return reply{}, err
	}
	if len(body) > maxMessage {
		return reply{}, fmt.Errorf("%s: the request has %d bytes, but the limit is %d", r.Op, len(body), maxMessage)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	//nolint:contextcheck // the end of the channel ends the call too
	defer context.AfterFunc(c.ctx, func() { cancel(context.Cause(c.ctx)) })()
	if err := turn.acquire(ctx); err != nil {
		return reply{}, err
	}
	if err := c.calls.acquire(ctx); err != nil {
		turn.release()
		return reply{}, err
	}
	var answer reply
	result := make(chan error)
	go func() {
		defer turn.release()
		defer c.calls.release()
		err := c.exchange(ctx, body, r.socket, &answer)
		select {
		case result <- err:
		case <-ctx.Done():
			if err == nil && r.undo != nil {
				c.undo(context.WithoutCancel(ctx), r.undo)
			}
		}
	}()
	select {
	case err := <-result:
		return answer, err
	case <-ctx.Done():
		return reply{}, context.Cause(ctx)
	}
}

func (c *controlSocket) undo(ctx context.Context, r *request) {
	if body, err := json.Marshal(r); err == nil {
		_ = c.exchange(ctx, body, nil, new(reply))
	}
}

// exchange waits for the reply even after ctx has ended, which only tells the other side to give up.
func (c *controlSocket) exchange(ctx context.Context, body []byte, socket *os.File, answer *reply) error {
	conn, theirs, err := socketPair(unix.SOCK_STREAM)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(c.ctx, func() { _ = conn.Close() })() //nolint:contextcheck // only the channel ends it
	err = c.send(nil, theirs, socket)
	_ = theirs.Close()
	if err != nil {
		return c.explain(err)
	}
	if _, err := conn.Write(body); err != nil {
		return c.explain(err)
	}
	defer context.AfterFunc(ctx, func() { _ = conn.CloseWrite() })()
	if err := json.NewDecoder(io.LimitReader(conn, maxMessage)).Decode(answer); err != nil {
		return c.explain(err)
	}
	switch {
	case answer.Error == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	}
	return answer.Error
}

// explain returns the error for a call whose socket has failed. Usually the other side has ended, and the channel is
// about to close. But it may only have run out of descriptors, which must not end all terms.
func (c *controlSocket) explain(err error) error {
	select {
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	case <-time.After(closeDelay):
		return errors.New("a call between lunard and the gate process was not answered: " + err.Error())
	}
}

// send sends a packet with fds and the descriptors of files, up to the first nil.
func (c *controlSocket) send(fds []int, files ...*os.File) error {
	if len(files) > 0 && files[0] != nil {
		return withDescriptor(files[0], func(fd int) error { return c.send(append(fds, fd), files[1:]...) })
	}
	_, _, err := c.conn.WriteMsgUnix([]byte{0}, unix.UnixRights(fds...), nil)
	return err
}

// serve answers calls until the channel is closed. The other side's maxCalls bounds its goroutines.
func (c *controlSocket) serve(handle handler) {
	for {
		files, err := c.receive()
		if err != nil {
			c.close(err)
			return
		}
		if files[0] != nil {
			go c.answer(handle, files[0], files[1])
		}
	}
}

// receive returns the socket of a call, and the socket that it passes, if any. The kernel drops the descriptors for
// which this process has no room.
func (c *controlSocket) receive() (files [2]*os.File, err error) {
	rights := make([]byte, unix.CmsgSpace(4*len(files)))
	_, n, _, _, err := c.conn.ReadMsgUnix(make([]byte, 1), rights) //nolint:dogsled // only the descriptors matter
	if err != nil {
		return files, err
	}
	messages, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(messages) == 0 {
		return files, err
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	for i, fd := range fds {
		files[i] = os.NewFile(uintptr(fd), "socket")
	}
	return files, err
}

func (c *controlSocket) answer(handle handler, call, socket *os.File) {
	defer func() { _ = socket.Close() }() // unless it is nil, or the handler has taken it
	conn, err := takeSocket(call)
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()
	r := request{socket: socket}
	if err := json.NewDecoder(io.LimitReader(conn, maxMessage)).Decode(&r); err != nil {
		return
	}
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	}()
	answer, err := handle(ctx, r)
	answer.Error = newRemoteError(err)
	_ = json.NewEncoder(conn).Encode(answer) // the caller may be gone
}
