package image

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// The installer's prompts.
const (
	diskPrompt    = "Number of the disk to install on"
	restartPrompt = "Press Enter to restart"
)

// installFromISO installs a machine from a virtual CD with Secure Boot on, answering on the serial line. It returns
// the machine powered off, without the CD and with an empty console log.
func installFromISO(t *testing.T, name string, o machineOptions) *virtualMachine {
	t.Helper()
	o.secureBoot = true
	o.direct = false
	m := newBlankMachine(t, name, o)
	m.powerOnWith(asCD(m.copyISO("")))
	m.awaitConsole(diskPrompt)
	m.typeKeys("vda\r", `Type "erase vda"`)
	m.wantConsole("ERASED:\n    vda: no model, serial SYSTEM-1, 4GiB, virtual\n    Content: empty")
	m.typeKeys("erase vda\r", "Press Enter to")
	m.wantConsole(restartPrompt)
	m.typeKeys("\r", "\n")
	m.finishInstallation()
	return m
}

// newBlankMachine creates a machine with an empty disk, whose serial number is SYSTEM-1.
func newBlankMachine(t *testing.T, name string, o machineOptions) *virtualMachine {
	t.Helper()
	requireImage(t)
	o.args = append(slices.Clone(o.args), "-global", "virtio-blk-pci.serial=SYSTEM-1")
	m := newMachine(t, name, o)
	m.run("qemu-img", "create", "-q", "-f", "qcow2", m.disk(), diskSize)
	return m
}

// copyISO returns a copy of the ISO in which kernel arguments replace the first comment of images/iso/grub.cfg.
func (m *virtualMachine) copyISO(arguments string) string {
	m.t.Helper()
	iso, err := os.ReadFile(strings.TrimSuffix(requireImage(m.t), ".img") + ".iso")
	labtest.Check(m.t, err)
	start := bytes.Index(iso, []byte("# The menu of the installer;"))
	if start < 0 {
		m.t.Fatal("the ISO lacks the installer's menu")
	}
	comment, _, _ := bytes.Cut(iso[start:], []byte("\n\n"))
	line := `set lunar_append="` + emulationArgs + arguments + `"`
	if len(line) > len(comment) {
		m.t.Fatalf("%q is longer than the comment in the installer's menu", line)
	}
	copy(comment, line+strings.Repeat(" ", len(comment)))
	path := m.lab.Path("installer.iso")
	labtest.Check(m.t, os.WriteFile(path, iso, 0o600))
	return path
}

// asCD returns the QEMU arguments for a USB CD drive, as a BMC provides it. It is first in the boot order.
func asCD(iso string) []string { return usbMedium(iso + ",media=cdrom") }

// asStick is like asCD, for a writable USB stick.
func asStick(iso string) []string { return usbMedium(iso + ",media=disk") }

func usbMedium(drive string) []string {
	return []string{
		"-drive", "if=none,id=medium,format=raw,file=" + drive,
		"-device", "qemu-xhci,id=usb,addr=0x1b", "-device", "usb-storage,bus=usb.0,drive=medium,bootindex=0",
	}
}

// powerOnWith empties the console log, and starts the machine once with additional QEMU arguments.
func (m *virtualMachine) powerOnWith(args ...[]string) {
	m.t.Helper()
	m.clearConsole()
	usual := m.opts.args
	m.opts.args = slices.Concat(usual, slices.Concat(args...))
	m.powerOn()
	m.opts.args = usual
}

// finishInstallation waits for the installer to end, and enables the debug shell of the installed system.
func (m *virtualMachine) finishInstallation() {
	m.t.Helper()
	m.awaitConsole("is installed on vda")
	m.awaitExit()
	m.t.Logf("installer of %s:\n%s", m.name, m.consoleTail(2000))
	m.setAppend(requireImage(m.t), m.opts.append)
	m.clearConsole()
}

func (m *virtualMachine) clearConsole() {
	m.t.Helper()
	labtest.Check(m.t, os.WriteFile(m.lab.Path("serial.out"), nil, 0o600))
}

// wantConsole checks that the serial console has already shown the texts.
func (m *virtualMachine) wantConsole(texts ...string) {
	m.t.Helper()
	for _, text := range texts {
		if !strings.Contains(m.consoleTail(1<<20), text) {
			m.t.Errorf("the console of %s has not shown %q", m.name, text)
		}
	}
}
