package image

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/guest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// The offset of the loader's variables on the disk (see images/build), and the size of the disk.
const (
	envOffset = 34<<20 + 32<<10
	envSize   = 1024
	diskSize  = "4G"
)

// waitLimit bounds each wait for an emulated machine, which may run beside four others.
const waitLimit = 12 * time.Minute

// emulationArgs are kernel arguments that disable what is slow or useless in emulation: the timer
// check, random addresses (QEMU would translate each program again), self-tests, and some drivers.
const emulationArgs = "lunar.debug-shell no_timer_check norandmaps mitigations=off " +
	"init_on_alloc=0 cryptomgr.notests tsc=reliable modprobe.blacklist=sha512_ssse3,i2c_i801,lpc_ich,psmouse,pcspkr "

// cpuModel lacks fast string moves and wide vectors, which QEMU emulates slowly.
const cpuModel = "Nehalem"

// requireImage returns the image that `make suite NAME=image` has built, or skips the test.
func requireImage(t *testing.T) string {
	t.Helper()
	image := os.Getenv("LUNAR_IMAGE")
	if image == "" {
		t.Skip("needs LUNAR_IMAGE: make suite NAME=image, make suite NAME=image-faults, make suite NAME=install or " +
			"make suite NAME=mirror")
	}
	return image
}

// machineOptions describe a virtual machine.
type machineOptions struct {
	image          string // the disk; "": this tree's
	uefi           bool
	secureBoot     bool     // UEFI that enforces Secure Boot, with Microsoft's keys
	direct         bool     // QEMU loads slot a's kernel, skipping the slow loader
	normalPriority bool     // not niced: for machines with time limits of their own
	init           []byte   // replaces the image's init in a direct boot
	mib            int      // memory; 0: 768
	append         string   // kernel arguments
	settings       []string // credentials as NAME=VALUE, without "lunar."
	clock          string   // initial time; "" is now
	args           []string // additional QEMU arguments
	slowClock      *slowClock
}

// virtualMachine is a QEMU guest and its root shell.
type virtualMachine struct {
	t      *testing.T
	name   string
	dir    string
	opts   machineOptions
	lab    *lab.Lab
	qemu   *lab.Process
	conn   net.Conn
	shell  *guest.Shell
	began  time.Time
	number uint16 // cached by nodeNumber
}

// newMachine creates a machine with its own copy of the image as its disk.
func newMachine(t *testing.T, name string, o machineOptions) *virtualMachine {
	t.Helper()
	image := cmp.Or(o.image, requireImage(t))
	dir, err := os.MkdirTemp("", "vm") // a unix socket's path is short
	labtest.Check(t, err)
	l, err := lab.Open(dir, "/nonexistent")
	labtest.Check(t, err)
	m := &virtualMachine{t: t, name: name, dir: dir, opts: o, lab: l}
	t.Cleanup(func() {
		if t.Failed() && m.conn != nil {
			_, out, err := m.shell.Run(context.Background(), 20*time.Second,
				"systemctl --no-pager --failed; journalctl -b --no-pager -n 300")
			t.Logf("journal of %s: %v\n%s", name, err, out)
		}
		m.cutPower()
		if t.Failed() {
			t.Logf("console of %s:\n%s", name, m.consoleTail(4000))
		}
		labtest.Check(t, l.Close())
		labtest.Check(t, os.RemoveAll(dir))
	})
	m.createSerialLine()
	m.run("qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", image, m.disk(), diskSize)
	if o.direct {
		m.initrd(filepath.Join(filepath.Dir(image), "initrd"))
	} else {
		m.setAppend(image, o.append)
	}
	if o.secureBoot {
		m.run("cp", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd", l.Path("vars"))
	} else if o.uefi {
		m.run("cp", "/usr/share/OVMF/OVMF_VARS_4M.fd", l.Path("vars"))
	}
	return m
}

// initrd prepares the image's initrd, with init replaced if the options say so.
func (m *virtualMachine) initrd(image string) {
	m.t.Helper()
	all, err := os.ReadFile(image)
	labtest.Check(m.t, err)
	if m.opts.init != nil {
		labtest.Check(m.t, os.WriteFile(m.lab.Path("init"), m.opts.init, 0o700))
		over, err := lab.RunInput(m.t.Context(), "init\n", "cpio", "--create", "--format=newc", "--quiet", "--directory="+m.lab.Dir)
		labtest.Check(m.t, err)
		all = append(append(all, make([]byte, 4-len(all)%4)...), over...)
	}
	labtest.Check(m.t, os.WriteFile(m.lab.Path("initrd"), all, 0o600))
}

// setAppend stores kernel arguments for the loader, including the one for the debug shell.
func (m *virtualMachine) setAppend(image, arguments string) {
	m.t.Helper()
	f, err := os.Open(image)
	labtest.Check(m.t, err)
	defer f.Close()
	block := make([]byte, envSize)
	_, err = f.ReadAt(block, envOffset)
	labtest.Check(m.t, err)
	text := strings.TrimRight(string(block), "#")
	whole := strings.Replace(text, "lunar_append=\n", "lunar_append="+emulationArgs+arguments+"\n", 1)
	if whole == text || len(whole) > envSize/2 {
		m.t.Fatalf("the image's environment block is %q, with %q %d bytes", text, arguments, len(whole))
	}
	m.writeDisk(envOffset, []byte(whole+strings.Repeat("#", envSize-len(whole))))
}

// writeDisk writes to the disk of a machine that is powered off.
func (m *virtualMachine) writeDisk(offset int64, data []byte) {
	m.t.Helper()
	part := m.lab.Path("part")
	labtest.Check(m.t, os.WriteFile(part, data, 0o600))
	m.run("qemu-io", "-f", "qcow2", "-c", fmt.Sprintf("write -q -s %s %d %d", part, offset, len(data)), m.disk())
}

func (m *virtualMachine) disk() string { return m.lab.Path("disk.qcow2") }

func (m *virtualMachine) command() []string {
	o := m.opts
	if o.mib == 0 {
		o.mib = 768
	}
	nice := "10"
	if o.normalPriority {
		nice = "0"
	}
	args := []string{
		"qemu-system-x86_64", "-name", m.name, "-M", "q35", "-accel", "tcg,thread=single", "-cpu", cpuModel, "-smp", "1",
		"-m", strconv.Itoa(o.mib), "-nodefaults", "-display", "none", "-no-reboot",
		"-chardev", "pipe,id=serial,path=" + m.lab.Path("uart") + ",logappend=on,logfile=" + m.lab.Path("serial.out"),
		"-serial", "chardev:serial", "-qmp", "unix:" + m.lab.Path("qmp") + ",server=on,wait=off",
		"-device", "virtio-serial-pci", "-device", "virtconsole,chardev=shell",
		"-chardev", "socket,id=shell,path=" + m.lab.Path("shell") + ",server=on,wait=off",
		"-object", "rng-random,id=rng,filename=/dev/urandom", "-device", "virtio-rng-pci,rng=rng",
		"-drive", "file=" + m.disk() + ",if=none,id=disk,format=qcow2,cache=unsafe",
		"-device", "virtio-blk-pci,drive=disk,bootindex=1,addr=0x1c", // after other disks
	}
	if o.direct {
		args = append(args, "-kernel", filepath.Join(filepath.Dir(os.Getenv("LUNAR_IMAGE")), "vmlinuz"),
			"-initrd", m.lab.Path("initrd"), "-append",
			"lunar.slot=a ro quiet panic=10 console=ttyS0,115200 "+emulationArgs+o.append)
	}
	firmware := "/usr/share/OVMF/OVMF_CODE_4M.fd"
	if o.secureBoot {
		firmware = "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd"
		args = append(args, "-M", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on")
	}
	if o.uefi || o.secureBoot {
		args = append(args, "-drive", "if=pflash,format=raw,readonly=on,file="+firmware,
			"-drive", "if=pflash,format=raw,file="+m.lab.Path("vars"))
	}
	for _, s := range o.settings {
		args = append(args, "-smbios", "type=11,value=io.systemd.credential:lunar."+strings.ReplaceAll(s, ",", ",,"))
	}
	if o.clock != "" {
		args = append(args, "-rtc", "base="+o.clock)
	}
	return slices.Concat([]string{"nice", "-n", nice}, o.slowClock.wrapper(), args, o.args)
}

// powerOn starts the machine without waiting for it.
func (m *virtualMachine) powerOn() {
	m.t.Helper()
	var err error
	m.began = time.Now()
	m.qemu, err = m.lab.Start(m.command()...)
	labtest.Check(m.t, err)
}

// boot starts the machine and returns when its root shell answers.
func (m *virtualMachine) boot() {
	m.t.Helper()
	m.powerOn()
	m.awaitShell()
}

func (m *virtualMachine) awaitShell() {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), waitLimit)
	defer cancel()
	var dialer net.Dialer
	labtest.Check(m.t, lab.Poll(waitLimit, func() (err error) {
		m.conn, err = dialer.DialContext(ctx, "unix", m.lab.Path("shell"))
		return err
	}))
	m.shell = guest.NewShell(m.conn)
	if err := m.shell.Greet(ctx); err != nil {
		m.t.Fatalf("%s: %v", m.name, err)
	}
}

// awaitReady waits until lunard is READY and returns the time since power-on.
func (m *virtualMachine) awaitReady() time.Duration {
	m.t.Helper()
	m.awaitProperty("lunard.service", "ActiveState", "active")
	return time.Since(m.began).Round(100 * time.Millisecond)
}

// cutPower ends QEMU without shutting the guest down.
func (m *virtualMachine) cutPower() {
	if m.conn != nil {
		_ = m.conn.Close()
		m.conn = nil
	}
	if m.qemu != nil {
		m.qemu.Kill()
		m.opts.slowClock.removeFilesOf(m.t, m.qemu.PID())
		m.qemu = nil
	}
}

// awaitExit waits for QEMU to exit, which it does when the guest shuts down or reboots.
func (m *virtualMachine) awaitExit() {
	m.t.Helper()
	select {
	case <-m.qemu.Exited():
	case <-time.After(waitLimit):
		m.t.Fatalf("%s does not shut down", m.name)
	}
	m.cutPower()
}

// shutDown powers the machine off cleanly and returns how long that took.
func (m *virtualMachine) shutDown() time.Duration {
	m.t.Helper()
	began := time.Now()
	_, _ = m.try("systemctl poweroff --no-block")
	m.awaitExit()
	return time.Since(began).Round(100 * time.Millisecond)
}

// reboot restarts the machine cleanly and waits for its shell.
func (m *virtualMachine) reboot() {
	m.t.Helper()
	_, _ = m.try("systemctl reboot --no-block")
	m.awaitExit()
	m.boot()
}

// try runs a script in the machine.
func (m *virtualMachine) try(script string) (string, error) {
	status, out, err := m.shell.Run(m.t.Context(), waitLimit, script)
	if err == nil && status != 0 {
		err = fmt.Errorf("exit status %d", status)
	}
	return strings.TrimSpace(out), err
}

// sh is like try, but fails the test on an error.
func (m *virtualMachine) sh(script string) string {
	m.t.Helper()
	out, err := m.try(script)
	if err != nil {
		m.t.Fatalf("%s: %s: %v\n%s", m.name, script, err, out)
	}
	return out
}

// show is like sh, and logs the output.
func (m *virtualMachine) show(script string) string {
	m.t.Helper()
	out := m.sh(script)
	m.t.Logf("%s# %s\n%s", m.name, script, out)
	return out
}

// retry repeats a script until it succeeds, for calls that need the cluster database.
func (m *virtualMachine) retry(script string) (out string) {
	m.t.Helper()
	m.wait(script, func() bool {
		var err error
		out, err = m.try(script)
		return err == nil
	})
	return out
}

// pollPause sleeps longer the longer a wait has lasted: each poll costs the emulated machine
// processor time that it needs for the awaited work.
func pollPause(began time.Time) {
	time.Sleep(min(2*time.Second, 300*time.Millisecond+time.Since(began)/4))
}

// wait polls until the condition is true and returns how long that took.
func (m *virtualMachine) wait(what string, is func() bool) time.Duration {
	m.t.Helper()
	began := time.Now()
	for !is() {
		if time.Since(began) > waitLimit {
			m.t.Fatalf("%s: not after %v: %s", m.name, waitLimit, what)
		}
		pollPause(began)
	}
	return time.Since(began).Round(10 * time.Millisecond)
}

// awaitProperty waits until a property of a systemd unit contains text.
func (m *virtualMachine) awaitProperty(unit, property, text string) {
	m.t.Helper()
	var now string
	began := time.Now()
	for {
		now, _ = m.try("systemctl show -P " + property + " " + unit)
		if strings.HasPrefix(now, text) || property != "ActiveState" && strings.Contains(now, text) {
			return
		}
		if time.Since(began) > waitLimit {
			out, _ := m.try("systemctl status --no-pager " + unit + "; systemctl --failed --no-pager; journalctl -b --no-pager -n 40")
			m.t.Fatalf("%s: %s of %s is %q, and not %q\n%s", m.name, property, unit, now, text, out)
		}
		pollPause(began)
	}
}

// run runs a program on the host.
func (m *virtualMachine) run(argv ...string) {
	m.t.Helper()
	run(m.t, argv...)
}

func run(t *testing.T, argv ...string) {
	t.Helper()
	_, err := lab.Run(t.Context(), argv...)
	labtest.Check(t, err)
}
