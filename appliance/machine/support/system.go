package support

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/machine/agent"
	"lunar/appliance/machine/inventory"
	"lunar/appliance/machine/slot"
)

// Collect is the agent's operation for System.
const Collect agent.Operation[struct{}, []File] = "support.collect"

const (
	sourceTimeout = 20 * time.Second
	maxJournal    = 2 << 20
	smallOutput   = 64 << 10
	cutNote       = "[earlier lines omitted]\n"
)

const (
	journal = "journalctl --no-pager --utc --output=short-iso-precise --lines=10000"
	// units lacks the hooks, the fence agents and the machine's screen, whose output may contain secrets.
	units = " -u lunard -u lunar-machine -u lunar-slot-good -u lunar-configure -u lunar-san -u iscsid -u multipathd" +
		" -u systemd-networkd -u systemd-timesyncd"
)

// commandSource is a program to run. The limits of all commands together must fit into agent.MaxResult.
type commandSource struct {
	name  string
	limit int // bytes
	line  string
}

var commands = []commandSource{
	{"journal", maxJournal, journal + " --boot=0" + units},
	{"journal-previous-boot", 1 << 20, journal + " --boot=-1" + units},
	{"kernel", 512 << 10, journal + " --boot=0 --dmesg"},
	{"kernel-previous-boot", 256 << 10, journal + " --boot=-1 --dmesg"},
	{"units", smallOutput, "systemctl --no-pager --all list-units lunar* iscsi* multipath* systemd-network*"},
	{"addresses", smallOutput, "ip -details -statistics address"},
	{"routes", smallOutput, "ip route show table all"},
	{"listeners", smallOutput, "ss --listening --numeric --tcp --udp"},
	{"disks", smallOutput, "lsblk --output NAME,SIZE,TYPE,FSTYPE,VENDOR,MODEL,WWN,STATE"},
	{"mounts", smallOutput, "findmnt --nocanonicalize --list --output TARGET,SOURCE,FSTYPE"},
	{"state-space", smallOutput, "stat --file-system /var/lib/lunar"},
	{"multipath", smallOutput, "multipath -l"},
	{"iscsi", smallOutput, "iscsiadm -m session -P 1"},
	{"nvme", smallOutput, "nvme list-subsys"},
	{"pci", smallOutput, "lspci -nnk"},
	{"time", smallOutput, "timedatectl timesync-status"},
}

// Register serves Collect.
func Register(_ context.Context, mux *http.ServeMux, _ bool) {
	Collect.Serve(mux, func(ctx context.Context, _ struct{}) ([]File, error) { return System(ctx), nil })
}

// System collects what the operating system knows. It needs neither lunard nor the agent.
func System(ctx context.Context) []File {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	files := make([]File, len(commands))
	var all sync.WaitGroup
	for i, c := range commands {
		all.Go(func() { files[i] = c.run(ctx) })
	}
	all.Wait()
	for i, c := range commands { // one at a time, to leave the other processors to I/O
		files[i].Data = lastLines([]byte(redact(string(files[i].Data))), c.limit)
	}
	files = append(files, jsonFile("inventory", inventory.Read()))
	if s, err := slot.Local(); err == nil {
		if status, err := s.Status(); err == nil {
			files = append(files, jsonFile("slots", status))
		}
	}
	return files
}

// run returns soon after ctx ends, even if the process waits for a dead disk and cannot be killed.
func (c commandSource) run(ctx context.Context) File {
	argv := strings.Fields(c.line)
	output := &tailBuffer{limit: c.limit}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = output, output
	cmd.WaitDelay = time.Second
	ended := make(chan error, 1)
	go func() { ended <- cmd.Run() }()
	var err error
	select {
	case err = <-ended:
	case <-ctx.Done():
		err = ctx.Err()
		select {
		case <-ended:
		case <-time.After(cmd.WaitDelay):
		}
	}
	data := output.lines()
	if err != nil {
		data = fmt.Appendf(data, "\n[%s failed: %v]\n", argv[0], err)
	}
	return File{c.name + ".txt", data}
}

// tailBuffer keeps the end of what is written to it.
type tailBuffer struct {
	limit int
	mu    sync.Mutex
	data  []byte
}

// Write implements io.Writer.
func (b *tailBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.data = append(b.data, p...)
	if len(b.data) > 2*b.limit {
		b.data = slices.Delete(b.data, 0, len(b.data)-b.limit-1) // one byte too many, so that lastLines cuts
	}
	return len(p), nil
}

func (b *tailBuffer) lines() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return bytes.Clone(lastLines(b.data, b.limit))
}

// lastLines returns at most limit bytes. It keeps only whole lines, since half a line could show a secret without
// the context by which it is recognized.
func lastLines(data []byte, limit int) []byte {
	if len(data) <= limit {
		return data
	}
	_, rest, _ := bytes.Cut(data[len(data)-limit+len(cutNote):], []byte("\n"))
	return append([]byte(cutNote), rest...)
}
