package console

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"
)

// How often the status is collected and displayed.
const (
	pollInterval = 3 * time.Second
	// SerialInterval is the least time between two unprompted printouts on a serial line.
	SerialInterval = 15 * time.Second
	// redrawInterval forces a redraw, because the kernel also writes to the screen.
	redrawInterval = time.Minute
)

// Run displays the machine's status until ctx ends or the terminal is gone.
func Run(ctx context.Context, m *Machine, in, out *os.File) error {
	t, err := openTerminal(in, out)
	if err != nil {
		return err
	}
	defer func() { _ = t.close() }()
	done, end, err := os.Pipe()
	if err != nil {
		return err
	}
	defer func() { _ = done.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = end.Close() })
	defer func() {
		if stop() {
			_ = end.Close()
		}
	}()
	c := &console{m: m, t: t, done: done}
	for ctx.Err() == nil {
		if err := c.refresh(ctx); err != nil {
			return err
		}
	}
	return nil
}

// console is the display and menu of one terminal.
type console struct {
	m    *Machine
	t    *terminal
	done *os.File // readable once ctx has ended

	shown   []string
	shownAt time.Time // when shown was displayed
	drawnAt time.Time
	pressed bool
	result  string // the last action's result
}

// refresh collects and displays the status, then waits for a key.
func (c *console) refresh(ctx context.Context) error {
	began := time.Now()
	s := c.m.collect(ctx)
	rest := pollDelay(time.Since(began))
	c.show(s)
	key := make([]byte, 16) // a function key is several bytes
	n, err := c.t.read(key, c.done, rest)
	switch {
	case errors.Is(err, errInputTimeout), errors.Is(err, os.ErrClosed):
		return nil
	case err != nil:
		return err
	}
	c.pressed = true
	if n == 1 && (key[0] == 'm' || key[0] == 'M') {
		return c.menu(ctx, s)
	}
	return nil
}

// pollDelay returns the pause after a collection that took so long. It limits the console to a
// tenth of a slow or busy machine's time. A key ends the pause.
func pollDelay(look time.Duration) time.Duration {
	return min(max(pollInterval, 9*look), redrawInterval)
}

// show draws or prints the status if an update is due.
func (c *console) show(s *machineStatus) {
	width, height := c.t.size()
	if !c.t.screen {
		s.clock, height = "", 200
	}
	lines := s.text(width, height-4)
	now := time.Now()
	same := slices.Equal(lines, c.shown)
	due := now.Sub(c.shownAt) >= SerialInterval
	if c.t.screen {
		due = !same || now.Sub(c.drawnAt) >= redrawInterval
		same = false
	}
	if !c.pressed && (same || !due) {
		return
	}
	c.shown, c.shownAt, c.drawnAt, c.pressed = lines, now, now, false
	keys := "Keys: m menu, Enter refreshes"
	if s.locked {
		keys = "Enter refreshes"
	}
	if c.t.screen {
		c.t.printf("\x1b[H\x1b[2J")
	}
	c.t.printf("%s", "\r\n== Lunar ==\r\n"+strings.Join(lines, "\r\n")+"\r\n"+c.result+keys+"\r\n")
	c.result = ""
}
