package image

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// createSerialLine creates the files of QEMU's pipe backend. Tests read the backend's log, and its output is discarded.
//
// The output must never block, as a socket does when its reader is slow. QEMU logs a character that it fails to send,
// and logs the character again when the UART repeats it.
func (m *virtualMachine) createSerialLine() {
	m.t.Helper()
	labtest.Check(m.t, unix.Mkfifo(m.lab.Path("uart.in"), 0o600))
	labtest.Check(m.t, os.Symlink(os.DevNull, m.lab.Path("uart.out")))
}

// consoleTail returns the end of the serial console's output.
func (m *virtualMachine) consoleTail(maxBytes int) string {
	text, err := os.ReadFile(filepath.Join(m.dir, "serial.out"))
	if err != nil {
		return err.Error()
	}
	return stripEscapes(string(text[max(0, len(text)-maxBytes):]))
}

var control = regexp.MustCompile(`\x1b\[[0-9;?]*[A-Za-z]|\r`)

// stripEscapes removes terminal control sequences.
func stripEscapes(s string) string { return control.ReplaceAllString(s, "") }

// awaitConsole waits until the serial console has shown the text.
func (m *virtualMachine) awaitConsole(text string) {
	m.t.Helper()
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		select {
		case <-m.qemu.Exited():
			began = time.Time{}
		default:
		}
		if strings.Contains(m.consoleTail(1<<20), text) {
			return
		}
		if time.Since(began) > waitLimit {
			m.t.Fatalf("the console of %s does not say %q:\n%s", m.name, text, m.consoleTail(3000))
		}
	}
}

// typeKeys sends keys to the serial console and waits for the answer.
func (m *virtualMachine) typeKeys(keys, answer string) {
	m.t.Helper()
	before := len(m.consoleTail(1 << 20))
	input, err := os.OpenFile(m.lab.Path("uart.in"), os.O_WRONLY|unix.O_NONBLOCK, 0) // fails unless QEMU runs
	labtest.Check(m.t, err)
	_, err = input.WriteString(keys)
	labtest.Check(m.t, errors.Join(err, input.Close()))
	if answer == "" {
		return
	}
	labtest.Check(m.t, lab.Poll(waitLimit, func() error {
		if now := m.consoleTail(1 << 20); !strings.Contains(now[min(before, len(now)):], answer) {
			return fmt.Errorf("%q on the console of %s is not answered by %q:\n%s",
				keys, m.name, answer, m.consoleTail(2000))
		}
		return nil
	}))
}
