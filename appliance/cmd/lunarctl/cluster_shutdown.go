package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/clock"
)

// How long a shutdown waits for the local lunard to exit, which is lunard.service's TimeoutStopSec, and how often it checks.
const (
	daemonExitLimit = 2 * time.Minute
	daemonExitPoll  = 100 * time.Millisecond
)

func (c clusterCommands) shutdownCommand() *cobra.Command {
	var r api.ShutDown
	cmd := c.verb("shutdown [--force] [--power-off]", "Stop all nodes cleanly, for example before a UPS runs out",
		"lunarctl cluster shutdown --force --power-off", nil,
		func(ctx context.Context, _ []string) error { return c.shutDown(ctx, r) })
	cmd.Flags().BoolVar(&r.Force, "force", false, "disconnect the hosts that are logged in")
	cmd.Flags().BoolVar(&r.PowerOff, "power-off", false, "power the machines off too")
	return cmd
}

func (c clusterCommands) shutDown(ctx context.Context, r api.ShutDown) error {
	pid := c.localDaemon(ctx)
	stopped, err := c.client.ShutDownCluster(ctx, r)
	if err != nil {
		return err
	}
	text := stopped.Node + " is stopping"
	if pid != 0 && !r.PowerOff { // a poweroff would end this program first
		if err := awaitExit(ctx, pid); err != nil {
			stopped.Notes = append(stopped.Notes, "node "+stopped.Node+" is still stopping")
		} else {
			text = stopped.Node + " has stopped"
		}
	}
	if len(stopped.Others) > 0 {
		text = "stopped cleanly: " + strings.Join(stopped.Others, ", ") + "; " + text
	}
	if err := c.printOne(stopped, "%s%s", text, display.NoteLines(stopped.Notes)); err != nil || len(stopped.Notes) == 0 {
		return err
	}
	return api.Errorf(api.Failed, "not all nodes have stopped cleanly")
}

// localDaemon returns the process ID of the lunard behind the socket, or 0 if that is not a process of this machine.
func (c *cli) localDaemon(ctx context.Context) int {
	if c.remote != nil {
		return 0
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", c.socket)
	if err != nil {
		return 0
	}
	defer conn.Close() //nolint:errcheck // nothing was sent
	socket, ok := conn.(*net.UnixConn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	pid := 0
	_ = raw.Control(func(fd uintptr) {
		if peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			pid = int(peer.Pid)
		}
	})
	if !isRunningDaemon(pid) {
		return 0
	}
	return pid
}

func isRunningDaemon(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && strings.Contains(string(stat), " (lunard) ") && !strings.Contains(string(stat), ") Z ")
}

func awaitExit(ctx context.Context, pid int) error {
	ctx, cancel := context.WithTimeout(ctx, daemonExitLimit)
	defer cancel()
	for isRunningDaemon(pid) {
		if err := clock.Sleep(ctx, daemonExitPoll); err != nil {
			return err
		}
	}
	return nil
}
