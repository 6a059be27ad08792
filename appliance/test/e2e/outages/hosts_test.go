package outages

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const blockSize = 4096

// hostDisk is a LUN as a real initiator sees it. The test repeats no command: each error is one that a guest would get.
type hostDisk interface {
	// write fills a block with a byte, and check compares it with one.
	write(block int64, pattern byte) error
	check(block int64, pattern byte) error
}

// qemuDisk is a qemu-io that stays logged in to one node.
type qemuDisk struct {
	in  io.Writer
	out *bufio.Reader
	log io.Writer // for the commands that QEMU has retried
}

func (s *arraySite) openQEMU(n *lab.ClusterNode) *qemuDisk {
	cmd := exec.CommandContext(s.ctx, "qemu-io", "-f", "raw", "-t", "none", n.URL(lab.ClusterTarget))
	in, err := cmd.StdinPipe()
	labtest.Check(s.t, err)
	out, err := cmd.StdoutPipe()
	labtest.Check(s.t, err)
	cmd.Stderr = cmd.Stdout
	labtest.Check(s.t, cmd.Start())
	s.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	log, err := os.OpenFile(s.lab.Path("qemu-"+n.Name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	labtest.Check(s.t, err)
	s.t.Cleanup(func() { _ = log.Close() })
	d := &qemuDisk{in: in, out: bufio.NewReader(out), log: log}
	_, err = d.untilPrompt()
	labtest.Check(s.t, err)
	return d
}

func (d *qemuDisk) untilPrompt() (text string, err error) {
	for err == nil && !strings.HasSuffix(text, "qemu-io>") {
		var part string
		part, err = d.out.ReadString('>')
		text += part
	}
	if err != nil {
		err = fmt.Errorf("qemu-io has ended: %w: %s", err, text)
	}
	return text, err
}

func (d *qemuDisk) run(command string, block int64) error {
	if _, err := fmt.Fprintln(d.in, command, block*blockSize, blockSize); err != nil {
		return err
	}
	text, err := d.untilPrompt()
	if strings.Contains(text, "retry") {
		fmt.Fprintln(d.log, time.Now().Format(time.TimeOnly), command, text)
	}
	if err == nil && (!strings.Contains(text, "4096/4096 bytes") || strings.Contains(text, "verification failed")) {
		err = fmt.Errorf("%s of block %d: %s", command, block, text)
	}
	return err
}

func (d *qemuDisk) write(block int64, p byte) error { return d.run(fmt.Sprint("write -P ", p), block) }
func (d *qemuDisk) check(block int64, p byte) error { return d.run(fmt.Sprint("read -P ", p), block) }

// unmappingDisk frees each block before it writes it, so that all its writes need the coordinator.
type unmappingDisk struct{ *qemuDisk }

func (d unmappingDisk) write(block int64, p byte) error {
	if err := d.run("discard", block); err != nil {
		return err
	}
	return d.qemuDisk.write(block, p)
}

// multipathDisk is the map of a Linux host that has a path through each node, and the manual's settings.
type multipathDisk struct {
	ctx  context.Context //nolint:containedctx // of the test
	host *lab.Host
}

// mapLink is udev's link to the only multipath map of a kernel, as a pattern of the shell.
const mapLink = "/dev/disk/by-id/dm-uuid-mpath-*"

func (s *arraySite) openMultipath() multipathDisk {
	host, err := s.lab.KernelHost(s.ctx, "host", 512, s.Network)
	labtest.Check(s.t, err)
	s.startInitiator(host, "integrations/csi/multipath.conf")
	var portals []string
	for _, n := range s.Nodes {
		portals = append(portals, n.Portal())
	}
	s.logIn(host, lab.ClusterTarget, portals)
	var patterns []byte
	for p := range 256 {
		patterns = append(patterns, bytes.Repeat([]byte{byte(p)}, blockSize)...)
	}
	labtest.Check(s.t, os.WriteFile(s.lab.Path("patterns"), patterns, 0o600))
	return multipathDisk{s.ctx, host}
}

func (d multipathDisk) write(block int64, p byte) error {
	return d.run(`dd if=patterns skip=$2 of=$(echo `+mapLink+`) seek=$1 bs=4k count=1 oflag=direct conv=nocreat`, block, p)
}

func (d multipathDisk) check(block int64, p byte) error {
	return d.run(`dd if=$(echo `+mapLink+`) skip=$1 bs=4k count=1 iflag=direct | cmp -n 4k - patterns 0 $(($2 * 4096))`, block, p)
}

func (d multipathDisk) run(script string, block int64, p byte) error {
	_, err := d.host.Shell(d.ctx, script, fmt.Sprint(block), fmt.Sprint(p))
	return err
}

// startInitiator runs open-iscsi with its defaults, and multipathd with a configuration file of the product.
func (s *arraySite) startInitiator(h *lab.Host, configFile string) {
	settings, err := os.ReadFile("../../../../" + configFile)
	labtest.Check(s.t, err)
	labtest.Check(s.t, h.StartInitiator(s.ctx, lab.InitiatorConfig{Multipath: string(settings)}))
}

// logIn returns when the host has a map with a path through each portal.
func (s *arraySite) logIn(h *lab.Host, target string, portals []string) {
	for _, portal := range portals {
		s.shell(h, "for step in --op=new --login; do iscsiadm -m node -T %s -p %s $step; done", target, portal)
		s.awaitShell(h, "test -b /dev/disk/by-path/ip-%s-iscsi-%s-lun-0", portal, target)
	}
	s.shell(h, "multipath -a /dev/sda; multipathd reconfigure")
	s.awaitShell(h, "test -b "+mapLink)
	s.awaitPaths(h, len(portals))
}

func (s *arraySite) awaitPaths(h *lab.Host, n int) {
	s.t.Helper()
	s.awaitShell(h, `[ "$(multipathd show paths raw format '%%t %%T' | grep -cx 'active ready')" = %d ]`, n)
}

func (s *arraySite) shell(h *lab.Host, format string, args ...any) {
	s.t.Helper()
	_, err := h.Shell(s.ctx, fmt.Sprintf(format, args...))
	labtest.Check(s.t, err)
}

func (s *arraySite) awaitShell(h *lab.Host, format string, args ...any) {
	s.t.Helper()
	s.shell(h, "until "+format+"; do ((SECONDS < 120)); sleep 0.5; done", args...)
}

// hostWriter writes numbered patterns to a few blocks in turn. It checks each block before it overwrites it, so that a
// lost or late write is noticed.
type hostWriter struct {
	name  string
	disk  hostDisk
	first int64 // block
	pace  time.Duration

	written atomic.Int64
	err     error // valid after ended is closed
	ended   chan struct{}
}

const blocksPerWriter = 2

func (w *hostWriter) place(n int64) (block int64, pattern byte) {
	return w.first + n%blocksPerWriter, byte(n%255 + 1)
}

func (w *hostWriter) run(stop <-chan struct{}) {
	defer close(w.ended)
	for n := int64(0); ; n++ {
		if n >= blocksPerWriter {
			if w.err = w.disk.check(w.place(n - blocksPerWriter)); w.err != nil {
				return
			}
		}
		time.Sleep(w.pace / 2) // so that an outage may meet either command first
		if w.err = w.disk.write(w.place(n)); w.err != nil {
			return
		}
		w.written.Add(1)
		select {
		case <-stop:
			return
		case <-time.After(w.pace / 2):
		}
	}
}

// verify checks the last acknowledged content of each block through another disk.
func (w *hostWriter) verify(d hostDisk) error {
	for n := w.written.Load() - blocksPerWriter; n < w.written.Load(); n++ {
		if err := d.check(w.place(n)); err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
	}
	return nil
}
