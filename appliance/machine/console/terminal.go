package console

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// ErrNoTerminal means that standard input is not a terminal.
var ErrNoTerminal = errors.New("standard input is not a terminal")

// terminal is the console's device. It reads single keys or whole lines.
type terminal struct {
	in, out *os.File
	saved   unix.Termios
	screen  bool // a virtual console, which can be redrawn
}

func openTerminal(in, out *os.File) (*terminal, error) {
	t := &terminal{in: in, out: out}
	modes, err := unix.IoctlGetTermios(int(in.Fd()), unix.TCGETS)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoTerminal, err)
	}
	t.saved = *modes
	name, _ := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", in.Fd()))
	t.screen = len(name) > len("/dev/tty") && strings.HasPrefix(name, "/dev/tty") && name[len("/dev/tty")] >= '0' && name[len("/dev/tty")] <= '9'
	err = t.keyMode()
	return t, err
}

// keyMode delivers each key at once, without echo.
func (t *terminal) keyMode() error {
	modes := t.saved
	modes.Lflag &^= unix.ICANON | unix.ECHO
	modes.Cc[unix.VMIN], modes.Cc[unix.VTIME] = 1, 0
	return unix.IoctlSetTermios(int(t.in.Fd()), unix.TCSETS, &modes)
}

// lineMode enables line editing with echo.
func (t *terminal) lineMode() error { return t.canonicalMode(unix.ECHO) }

// secretMode enables line editing without echo, since serial lines are often logged.
func (t *terminal) secretMode() error { return t.canonicalMode(unix.ECHONL) }

func (t *terminal) canonicalMode(echo uint32) error {
	modes := t.saved
	modes.Lflag = modes.Lflag&^unix.ECHO | unix.ICANON | unix.ECHOE | unix.ISIG | echo
	modes.Iflag |= unix.ICRNL
	return unix.IoctlSetTermios(int(t.in.Fd()), unix.TCSETS, &modes)
}

func (t *terminal) close() error {
	return unix.IoctlSetTermios(int(t.in.Fd()), unix.TCSETS, &t.saved)
}

// size returns the terminal's size, or 80 by 24 if that is unknown or implausible.
func (t *terminal) size() (width, height int) {
	w, err := unix.IoctlGetWinsize(int(t.out.Fd()), unix.TIOCGWINSZ)
	if err != nil || w.Col < 40 || w.Row < 10 {
		return 80, 24
	}
	return int(w.Col), int(w.Row)
}

// errInputTimeout means that nothing was typed in time.
var errInputTimeout = errors.New("nothing was typed")

// read waits for input, until done is readable or the time is over.
func (t *terminal) read(buf []byte, done *os.File, wait time.Duration) (int, error) {
	fds := []unix.PollFd{{Fd: int32(t.in.Fd()), Events: unix.POLLIN}, {Fd: int32(done.Fd()), Events: unix.POLLIN}}
	n, err := 0, error(unix.EINTR)
	for end := time.Now().Add(wait); errors.Is(err, unix.EINTR); { // the runtime sends signals
		n, err = unix.Poll(fds, int(max(0, time.Until(end))/time.Millisecond))
	}
	switch {
	case err != nil:
		return 0, err
	case n == 0:
		return 0, errInputTimeout
	case fds[1].Revents != 0:
		return 0, os.ErrClosed
	}
	return t.in.Read(buf)
}

func (t *terminal) printf(format string, args ...any) {
	_, _ = fmt.Fprintf(t.out, strings.ReplaceAll(format, "\n", "\r\n"), args...)
}
