package readme

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// Shell runs a reader's commands on one node: a network namespace and a folder that looks like a
// built source tree. The node's state, socket and /ClusterStorage are in that folder.
type Shell struct {
	Host *lab.Host
	// Values replace the manual's placeholders. No value may contain a placeholder.
	Values map[string]string

	t       *testing.T
	ctx     context.Context
	lab     *lab.Lab
	prelude string // restores the folder and variables of earlier commands
	daemon  *lab.Process
}

// nodeConfig has long timeouts, which keep a node in its cluster while other tests use the CPUs.
const nodeConfig = `state_dir = '%[1]s/state'
socket = '%[1]s/sock'
node.name = '%[2]s'
namespace.mount = '%[1]s/files'
storage = {devices = ['%[3]s'], shared_kernel = true}
engine = {rings = 1, buffer_pool_mib = 32}
cluster = {lease = '10s', rebalance_after = '0s'}
fence.in_flight = '300ms'
network.missed = 100
`

// NewShell prepares a node that may use only the given disk. It does not start lunard.
func NewShell(ctx context.Context, t *testing.T, l *lab.Lab, name, disk string) *Shell {
	t.Helper()
	const secret = "twelve-letters"
	host, err := l.Host(ctx, name)
	check(t, err)
	dir := l.Path(name)
	check(t, os.MkdirAll(dir+"/build/bin", 0o700))
	// lunarctl runs the lunard beside its own file, so a symbolic link would bypass the wrapper.
	_, err = lab.Run(ctx, "cp", l.Bin+"/lunarctl", dir+"/build/bin/")
	check(t, err)
	for file, text := range map[string]string{
		"lunard.toml":      fmt.Sprintf(nodeConfig, dir, name, disk),
		"build/bin/lunard": fmt.Sprintf("#!/bin/sh\nLUNAR_API_RECORD=%q exec %q --config lunard.toml \"$@\"\n", l.Recording, l.Bin+"/lunard"),
		"secret.txt":       secret + "\n",
	} {
		check(t, os.WriteFile(dir+"/"+file, []byte(text), 0o700))
	}
	check(t, os.Symlink(dir+"/lunard.log", l.Path(name+".log"))) // shown after a failure
	host.ClearAtEnd()                                            //nolint:contextcheck // at the end of the test
	return &Shell{
		Host: host, t: t, ctx: ctx, lab: l,
		prelude: fmt.Sprintf("cd %q; export LUNAR_SOCKET=$PWD/sock\n", dir),
		Values:  map[string]string{"SECRET": secret, "/dev/disk/by-id/SOME-DISK": disk, "/ClusterStorage": "files"},
	}
}

// Fill replaces the placeholders in text.
func (s *Shell) Fill(text string) string {
	for placeholder, value := range s.Values {
		text = strings.ReplaceAll(text, placeholder, value)
	}
	return text
}

var assignment = regexp.MustCompile(`^(?:export )?([A-Z]+)=`)

// Run runs commands, which must succeed, and returns the output of the last. The lab has no
// systemd, so Run itself starts and stops lunard where systemctl would.
func (s *Shell) Run(commands ...string) (out string) {
	s.t.Helper()
	for _, line := range commands {
		s.t.Log(line)
		switch {
		case line == "make build": // the lab's programs are its result
		case line == "systemctl start lunard":
			s.daemon = s.start("lunard 2>>lunard.log")
			s.Await("lunarctl volume list")
		case line == "systemctl stop lunar.target":
			check(s.t, s.daemon.StopWithin(2*time.Minute))
			s.daemon = nil
		case strings.HasSuffix(line, "&"):
			s.daemon = s.start(strings.TrimSuffix(line, "&"))
			s.t.Cleanup(s.stopSupervised)
		case assignment.MatchString(line):
			declaration, err := s.Try(line + "\ndeclare -p " + assignment.FindStringSubmatch(line)[1])
			check(s.t, err)
			s.prelude += declaration
		case !s.runEndless(line):
			var err error
			if out, err = s.Try(line); err != nil {
				s.t.Fatalf("%s: %v\n%s", line, err, out)
			}
		}
	}
	return strings.TrimSpace(out)
}

// Await repeats a command until it succeeds.
func (s *Shell) Await(line string) {
	s.t.Helper()
	check(s.t, lab.Poll(time.Minute, func() error {
		_, err := s.Try(line)
		return err
	}))
}

// Kill kills lunard.
func (s *Shell) Kill() {
	s.daemon.Kill()
	s.daemon = nil
}

// SignalSupervised sends a signal to the lunard that a background command supervises.
func (s *Shell) SignalSupervised(signal syscall.Signal) {
	s.t.Helper()
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", s.daemon.PID()))
	check(s.t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(children)))
	check(s.t, err)
	check(s.t, syscall.Kill(pid, signal))
}

// stopSupervised stops lunard, which must end its supervisor too.
func (s *Shell) stopSupervised() {
	s.SignalSupervised(syscall.SIGTERM)
	select {
	case <-s.daemon.Exited():
	case <-time.After(2 * time.Minute):
		s.t.Error("the supervisor still runs after lunard got SIGTERM")
	}
}

// Try runs one plain command, and returns its standard output.
func (s *Shell) Try(line string) (string, error) {
	argv := []string{"bash", "-eo", "pipefail", "-c", s.prelude + s.Fill(line)}
	if s.daemon != nil { // the volumes' files are visible only in its mount namespace
		argv = append([]string{"nsenter", "--mount", "--target", fmt.Sprint(s.daemon.PID())}, argv...)
	}
	return s.Host.Run(s.ctx, argv...)
}

func (s *Shell) start(line string) *lab.Process {
	s.t.Helper()
	p, err := s.lab.Start("ip", "netns", "exec", s.Host.Namespace, "bash", "-c", s.prelude+"exec "+s.Fill(line))
	check(s.t, err)
	return p
}

// endless maps the commands that run until they are interrupted to the output expected of them.
var endless = map[string]string{"lunarctl log --follow": "volume.add", "qemu-system": "Booting from Hard Disk"}

// runEndless reports whether line is such a command, and if so runs it until that output appears.
func (s *Shell) runEndless(line string) bool {
	s.t.Helper()
	for command, want := range endless {
		if strings.HasPrefix(line, command) {
			p := s.start(line)
			s.Await(fmt.Sprintf("grep -aF %q %q", want, p.LogPath))
			p.Kill()
			return true
		}
	}
	return false
}
