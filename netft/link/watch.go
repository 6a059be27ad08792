package link

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"syscall"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"lunar/internal/clock"
	"lunar/netft/internal/netns"
	"lunar/netft/network"
)

const (
	// debounce is the pause after each read of the list. The first change of a series is reported
	// at once.
	debounce = 20 * time.Millisecond
	// retryFirst and retryLast bound the delay after a netlink error.
	retryFirst = 50 * time.Millisecond
	retryLast  = 5 * time.Second
	// receiveBuffer is the size of the notification socket's buffer in bytes. An overrun triggers a
	// full read.
	receiveBuffer = 256 << 10
)

// Watcher reports interface changes until it is closed.
type Watcher struct {
	ns      *netns.Namespace
	log     *slog.Logger
	changed func([]network.Interface)
	cancel  context.CancelFunc
	done    chan struct{}
	// buffer is receiveBuffer, less in tests that overrun it.
	buffer int
	// overruns is called by the reading goroutine when messages were lost. Tests set it.
	overruns func()
}

// Watch calls changed with all interfaces except loopback, network.ClusterInterface and those that
// only carry others, sorted by index: once before it returns, and after each change. It works in the
// network namespace of the calling thread until Close or the end of ctx. changed may keep the list.
// An error means that the first read failed.
func Watch(ctx context.Context, log *slog.Logger, changed func([]network.Interface)) (*Watcher, error) {
	w := &Watcher{log: log, changed: changed, buffer: receiveBuffer, overruns: func() {}}
	if err := w.start(ctx); err != nil {
		return nil, err
	}
	return w, nil
}

func (w *Watcher) start(ctx context.Context) error {
	ns, err := netns.Current()
	if err != nil {
		return fmt.Errorf("link: %w", err)
	}
	w.ns, w.done = ns, make(chan struct{})
	ctx, w.cancel = context.WithCancel(ctx)
	first := make(chan error, 1)
	go w.run(ctx, first)
	if err := <-first; err != nil {
		w.Close()
		return err
	}
	return nil
}

// Close stops and waits. No callback comes after it.
func (w *Watcher) Close() {
	w.cancel()
	<-w.done
	_ = w.ns.Close()
}

// run follows the changes, and opens everything again after an error.
func (w *Watcher) run(ctx context.Context, first chan<- error) {
	defer close(w.done)
	notifier := &changeNotifier{changed: w.changed}
	err := w.ns.Enter()
	var s *netlinkSockets
	if err == nil {
		s, err = w.open(ctx, notifier)
	}
	first <- err
	for err == nil {
		reason := s.follow(ctx, notifier)
		s.close()
		if ctx.Err() != nil {
			return
		}
		w.log.Warn("netlink notifications for interfaces stopped; resubscribing", "error", reason)
		s, err = w.reopen(ctx, notifier)
	}
}

// open subscribes to changes and reports the current list.
func (w *Watcher) open(ctx context.Context, notifier *changeNotifier) (*netlinkSockets, error) {
	sub, err := subscribe(w.buffer, w.overruns)
	if err != nil {
		return nil, err
	}
	r, err := newReader()
	if err != nil {
		sub.close()
		return nil, err
	}
	s := &netlinkSockets{sub, r}
	if err := s.refresh(ctx, notifier); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// reopen retries open until it succeeds or ctx ends.
func (w *Watcher) reopen(ctx context.Context, notifier *changeNotifier) (*netlinkSockets, error) {
	for wait := retryFirst; ; wait = min(2*wait, retryLast) {
		if clock.Sleep(ctx, wait) != nil {
			return nil, ctx.Err()
		}
		s, err := w.open(ctx, notifier)
		if err == nil {
			return s, nil
		}
		w.log.Warn("cannot subscribe to netlink notifications for interfaces", "error", err, "again after", wait)
	}
}

// netlinkSockets are the subscription and the reader, which are reopened together after an error.
type netlinkSockets struct {
	*changeSubscription
	reader *netlinkReader
}

func (s *netlinkSockets) close() {
	s.changeSubscription.close()
	s.reader.close()
}

// refresh reads and reports the list, retrying while changes interrupt the read.
func (s *netlinkSockets) refresh(ctx context.Context, notifier *changeNotifier) error {
	for {
		list, err := s.reader.list()
		if err == nil {
			notifier.notify(list)
			return nil
		}
		if !errors.Is(err, errDumpInterrupted) {
			return err
		}
		if clock.Sleep(ctx, debounce) != nil {
			return ctx.Err()
		}
	}
}

// follow reports each change until an error occurs.
func (s *netlinkSockets) follow(ctx context.Context, notifier *changeNotifier) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err := <-s.broken:
			return err
		case <-s.dirty:
		}
		if err := s.refresh(ctx, notifier); err != nil {
			return err
		}
		if clock.Sleep(ctx, debounce) != nil {
			return ctx.Err()
		}
	}
}

// changeNotifier calls the callback only with a list that differs from the last.
type changeNotifier struct {
	changed  func([]network.Interface)
	last     []network.Interface
	notified bool
}

func (t *changeNotifier) notify(list []network.Interface) {
	if t.notified && slices.EqualFunc(list, t.last, network.Interface.Equal) {
		return
	}
	t.last, t.notified = list, true
	t.changed(slices.Clone(list))
}

// changeSubscription is a netlink notification socket and the goroutine that reads it.
type changeSubscription struct {
	socket   *nl.NetlinkSocket
	dirty    chan struct{} // signals a change; capacity 1
	broken   chan error    // the error that ended the goroutine; capacity 1
	overruns func()
}

func subscribe(buffer int, overruns func()) (*changeSubscription, error) {
	socket, err := nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV6_IFINFO, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("link: subscribe to changes: %w", err)
	}
	if err := socket.SetReceiveBufferSize(buffer, false); err != nil {
		socket.Close()
		return nil, fmt.Errorf("link: receive buffer: %w", err)
	}
	s := &changeSubscription{socket: socket, dirty: make(chan struct{}, 1), broken: make(chan error, 1), overruns: overruns}
	go s.read()
	return s, nil
}

// close ends the goroutine and waits for it.
func (s *changeSubscription) close() {
	s.socket.Close()
	for range s.broken {
	}
}

// drainedMicros is the pause in messages after which the socket counts as empty. The kernel reports
// an overrun only once and keeps dropping messages until then.
const drainedMicros = 1000

// read receives the messages and signals dirty for relevant ones.
func (s *changeSubscription) read() {
	defer close(s.broken)
	for {
		messages, _, err := s.socket.Receive()
		switch {
		case errors.Is(err, unix.ENOBUFS):
			s.markDirty()
			s.overruns()
			err = s.socket.SetReceiveTimeout(&unix.Timeval{Usec: drainedMicros})
		case errors.Is(err, unix.EAGAIN):
			s.markDirty()
			err = s.socket.SetReceiveTimeout(&unix.Timeval{})
		}
		if err != nil {
			s.broken <- fmt.Errorf("link: receive: %w", err)
			return
		}
		if slices.ContainsFunc(messages, affectsList) {
			s.markDirty()
		}
	}
}

func (s *changeSubscription) markDirty() {
	select {
	case s.dirty <- struct{}{}:
	default:
	}
}

// affectsList reports whether a message can change the list. Among routes, only default routes and
// those from router advertisements can.
func affectsList(m syscall.NetlinkMessage) bool {
	if m.Header.Type != unix.RTM_NEWROUTE && m.Header.Type != unix.RTM_DELROUTE {
		return true
	}
	if len(m.Data) < unix.SizeofRtMsg {
		return false
	}
	route := nl.DeserializeRtMsg(m.Data)
	return route.Dst_len == 0 || route.Protocol == unix.RTPROT_RA
}
