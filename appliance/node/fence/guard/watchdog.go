package guard

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// wdiocSetTimeout is WDIOC_SETTIMEOUT of linux/watchdog.h.
const wdiocSetTimeout = 0xc0045706

// Unstoppable reports whether a watchdog cannot be disarmed (nowayout). The machine then restarts
// even after a clean exit of the guard.
func Unstoppable(name string) bool { return unstoppable("/sys/class/watchdog", name) }

// FirstWatchdog is the kernel's name of the device that is also /dev/watchdog.
const FirstWatchdog = "watchdog0"

// WatchdogName returns the kernel's name of a watchdog device.
func WatchdogName(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}
	if base := filepath.Base(path); base != "watchdog" {
		return base
	}
	return FirstWatchdog
}

func unstoppable(class, name string) bool {
	text, err := os.ReadFile(filepath.Join(class, WatchdogName(name), "nowayout"))
	return err == nil && strings.TrimSpace(string(text)) == "1"
}

// watchdog restarts the machine unless it is fed. A nil watchdog does nothing.
type watchdog struct {
	file     *os.File
	interval time.Duration
	fed      time.Duration // time of the last feed, by Now
}

// openWatchdog arms the device. It refuses one that sets a longer timeout than requested, because
// other nodes rely on that time.
func openWatchdog(name string, seconds int) (*watchdog, error) {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("watchdog: %w", err)
	}
	w := &watchdog{file: f, interval: time.Duration(seconds) * time.Second / 3}
	got := int32(seconds)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), wdiocSetTimeout, uintptr(unsafe.Pointer(&got))); errno != 0 {
		return nil, errors.Join(fmt.Errorf("watchdog %s: set its timeout: %w", name, errno), w.disarm())
	}
	if got > int32(seconds) {
		return nil, errors.Join(fmt.Errorf("watchdog %s has a timeout of %d s, not %d s: configure its actual timeout",
			name, got, seconds), w.disarm())
	}
	w.interval = time.Duration(got) * time.Second / 3
	return w, nil
}

// nextFeed returns when the next feed is due, by Now, or 0 for never.
func (w *watchdog) nextFeed(now time.Duration) time.Duration {
	if w == nil {
		return 0
	}
	return max(w.fed+w.interval, now+1)
}

// feed is called only while the deadline lies ahead.
func (w *watchdog) feed(now time.Duration) {
	if w == nil || now < w.fed+w.interval {
		return
	}
	if _, err := w.file.Write([]byte{0}); err == nil {
		w.fed = now
	}
}

// disarm stops the watchdog by writing the magic character before closing it.
func (w *watchdog) disarm() error {
	if w == nil {
		return nil
	}
	_, err := w.file.WriteString("V")
	return errors.Join(err, w.file.Close())
}
