package hook

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"lunar/internal/clock"
)

// Limits and constants of the guest agent protocol.
const (
	thawRetry   = 200 * time.Millisecond // between tries to thaw
	maxAnswer   = 64 << 10               // bytes of one answer
	maxStale    = 64                     // stale responses that are skipped
	delimiter   = 0xff                   // marks a sync; never occurs in UTF-8
	syncCommand = "guest-sync-delimited"
)

// agentConn is a connection to a QEMU guest agent's chardev socket. Each line is a JSON object.
type agentConn struct {
	conn net.Conn
	in   *bufio.Reader
	id   int64
}

// dialStream is a variable so that tests on a fake clock can connect in memory.
var dialStream = (&net.Dialer{}).DialContext

// dialAgent connects and discards stale responses. The connection takes the deadline of ctx.
func dialAgent(ctx context.Context, socket string) (*agentConn, error) {
	conn, err := dialStream(ctx, "unix", socket)
	if err != nil {
		return nil, fmt.Errorf("guest agent: %w", err)
	}
	if until, ok := ctx.Deadline(); ok {
		_ = conn.SetDeadline(until)
	}
	a := &agentConn{conn: conn, in: bufio.NewReaderSize(conn, maxAnswer), id: time.Now().UnixNano() & (1<<53 - 1)}
	if err := a.sync(); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("guest agent at %s does not answer: is it installed and running in the guest? %w",
			socket, err)
	}
	return a, nil
}

// sync runs guest-sync-delimited, which makes both sides discard earlier input.
func (a *agentConn) sync() error {
	if _, err := a.conn.Write([]byte{delimiter}); err != nil {
		return err
	}
	if err := a.send(syncCommand, map[string]int64{"id": a.id}); err != nil {
		return err
	}
	for range maxStale {
		if err := a.skipTo(delimiter); err != nil {
			return err
		}
		var id int64
		if err := a.receive(&id); err == nil && id == a.id {
			return nil
		}
	}
	return errors.New("its replies do not match the request")
}

// skipTo discards input up to and including mark.
func (a *agentConn) skipTo(mark byte) error {
	for range maxStale {
		if _, err := a.in.ReadSlice(mark); !errors.Is(err, bufio.ErrBufferFull) {
			return err
		}
	}
	return bufio.ErrBufferFull
}

func (a *agentConn) send(command string, arguments any) error {
	request := map[string]any{"execute": command}
	if arguments != nil {
		request["arguments"] = arguments
	}
	line, err := json.Marshal(request)
	if err != nil {
		return err
	}
	_, err = a.conn.Write(append(line, '\n'))
	return err
}

func (a *agentConn) receive(out any) error {
	line, err := a.in.ReadSlice('\n')
	if err != nil {
		return err
	}
	var answer struct {
		Return json.RawMessage `json:"return"`
		Error  *struct {
			Class string `json:"class"`
			Text  string `json:"desc"`
		} `json:"error"`
	}
	if err := json.Unmarshal(bytes.TrimLeft(line, "\xff"), &answer); err != nil {
		return err
	}
	if answer.Error != nil {
		return fmt.Errorf("it says: %s (%s)", answer.Error.Text, answer.Error.Class)
	}
	if answer.Return == nil {
		return errors.New("its answer has no value")
	}
	return json.Unmarshal(answer.Return, out)
}

// execute runs a command that returns a number of file systems.
func (a *agentConn) execute(command string) (n int, err error) {
	if err = a.send(command, nil); err == nil {
		err = a.receive(&n)
	}
	if err != nil {
		return 0, fmt.Errorf("guest agent: %s: %w", command, err)
	}
	return n, nil
}

// freeze freezes the guest's file systems and returns their number.
func freeze(ctx context.Context, socket string) (n int, err error) {
	a, err := dialAgent(ctx, socket)
	if err != nil {
		return 0, err
	}
	defer func() { _ = a.conn.Close() }()
	return a.execute("guest-fsfreeze-freeze")
}

// thaw thaws the guest's file systems and returns their number. It retries until ctx ends, because
// a frozen guest is unusable.
func thaw(ctx context.Context, socket string) (n int, err error) {
	for {
		if n, err = thawOnce(ctx, socket); err == nil {
			return n, nil
		}
		if clock.Sleep(ctx, thawRetry) != nil {
			return 0, err
		}
	}
}

func thawOnce(ctx context.Context, socket string) (int, error) {
	a, err := dialAgent(ctx, socket)
	if err != nil {
		return 0, err
	}
	defer func() { _ = a.conn.Close() }()
	return a.execute("guest-fsfreeze-thaw")
}
