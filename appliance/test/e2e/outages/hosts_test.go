package outages

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const blockSize = 4096

var (
	errWrongData = errors.New("wrong data")
	errQEMUEnded = errors.New("qemu-io has ended")
)

// hostDisk is a LUN as a real initiator sees it. Each error is one that a guest would get.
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

// startQEMU opens a LUN. The process ends with ctx.
func startQEMU(ctx context.Context, url string, log io.Writer) (*qemuDisk, error) {
	cmd := exec.CommandContext(ctx, "qemu-io", "-f", "raw", "-t", "none", url)
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("%w: %w", errQEMUEnded, err)
	}
	context.AfterFunc(ctx, func() { _ = cmd.Wait() })
	d := &qemuDisk{in: in, out: bufio.NewReader(out), log: log}
	if _, err := d.untilPrompt(); err != nil {
		return nil, err
	}
	return d, nil
}

// retryLog opens the log of the commands that QEMU has retried through a node.
func (h *hosts) retryLog(n *lab.ClusterNode) io.Writer {
	log, err := os.OpenFile(h.lab.Path("qemu-"+n.Name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	labtest.Check(h.t, err)
	h.t.Cleanup(func() { _ = log.Close() })
	return log
}

func (h *hosts) openQEMU(n *lab.ClusterNode, target string) *qemuDisk {
	ctx, cancel := context.WithCancel(h.ctx)
	h.t.Cleanup(cancel)
	d, err := startQEMU(ctx, n.URL(target), h.retryLog(n))
	labtest.Check(h.t, err)
	return d
}

func (d *qemuDisk) untilPrompt() (text string, err error) {
	for err == nil && !strings.HasSuffix(text, "qemu-io>") {
		var part string
		part, err = d.out.ReadString('>')
		text += part
	}
	if err != nil {
		err = fmt.Errorf("%w: %w: %s", errQEMUEnded, err, text)
	}
	return text, err
}

func (d *qemuDisk) run(command string, block int64) error {
	if _, err := fmt.Fprintln(d.in, command, block*blockSize, blockSize); err != nil {
		return fmt.Errorf("%w: %w", errQEMUEnded, err)
	}
	text, err := d.untilPrompt()
	if strings.Contains(text, "retry") {
		fmt.Fprintln(d.log, time.Now().Format(time.TimeOnly), command, text)
	}
	if strings.Contains(text, "verification failed") {
		err = fmt.Errorf("%w: %s of block %d: %s", errWrongData, command, block, text)
	} else if err == nil && !strings.Contains(text, "4096/4096 bytes") {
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
	path string
}

// bootMultipathHost runs open-iscsi with its defaults, and multipathd with the product's settings for hosts.
func (h *hosts) bootMultipathHost(network *lab.Network) *lab.Host {
	host, err := h.lab.KernelHost(h.ctx, "host", 512, network)
	labtest.Check(h.t, err)
	settings := productFile(h.t, "integrations/csi/multipath.conf") + "defaults {\n\tfind_multipaths greedy\n}\n" +
		"blacklist {\n\tdevnode \"^vd\"\n}\n"
	labtest.Check(h.t, host.StartInitiator(h.ctx, lab.InitiatorConfig{Multipath: settings}))
	var patterns []byte
	for p := range 256 {
		patterns = append(patterns, bytes.Repeat([]byte{byte(p)}, blockSize)...)
	}
	labtest.Check(h.t, os.WriteFile(h.lab.Path("patterns"), patterns, 0o600))
	return host
}

func productFile(t *testing.T, path string) string {
	text, err := os.ReadFile("../../../../" + path)
	labtest.Check(t, err)
	return string(text)
}

// openMultipath logs in to a target at each node, and returns when the map has all paths.
func (h *hosts) openMultipath(host *lab.Host, target string, nodes []*lab.ClusterNode) multipathDisk {
	const script = `target=$1; shift
for portal; do
	for step in --op=new --login; do iscsiadm -m node -T $target -p $portal $step >/dev/null; done
done
until disk=$(readlink -e /dev/disk/by-path/ip-$1-iscsi-$target-lun-0) && map=$(ls /sys/block/${disk##*/}/holders) &&
	[ "$(ls /sys/block/$map/slaves 2>/dev/null | wc -l)" = $# ]; do ((SECONDS < 120)); sleep 0.5; done
echo /dev/$map`
	args := []string{target}
	for _, n := range nodes {
		args = append(args, n.Portal())
	}
	path, err := host.Shell(h.ctx, script, args...)
	labtest.Check(h.t, err)
	return multipathDisk{h.ctx, host, strings.TrimSpace(path)}
}

func (d multipathDisk) write(block int64, p byte) error {
	return d.run(`exec dd if=patterns skip=$2 of=$3 seek=$1 bs=4k count=1 oflag=direct conv=nocreat`, block, p)
}

func (d multipathDisk) check(block int64, p byte) error {
	return d.run(`dd if=$3 skip=$1 bs=4k count=1 iflag=direct | cmp -n 4k - patterns 0 $(($2 * 4096))`, block, p)
}

func (d multipathDisk) run(script string, block int64, p byte) error {
	_, err := d.host.Shell(d.ctx, script, fmt.Sprint(block), fmt.Sprint(p), d.path)
	return err
}
