package main

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"

	"github.com/coreos/go-systemd/v22/activation"
	"github.com/spf13/cobra"

	"lunar/appliance/internal/listen"
	"lunar/appliance/machine/agent"
	"lunar/appliance/machine/firmware"
	"lunar/appliance/machine/firstboot"
	"lunar/appliance/machine/san"
	"lunar/appliance/machine/shares"
	"lunar/appliance/machine/support"
)

// agentSubject registers the operations of one subject. Its background work ends with ctx. appliance is false on a
// package installation, where the host's configuration belongs to its administrator.
type agentSubject func(ctx context.Context, mux *http.ServeMux, appliance bool)

func (c systemCommands) agentSubjects() []agentSubject {
	return []agentSubject{
		c.serveMaintenance,
		support.Register,
		san.Register,
		firmware.Register,
		// One line for each subject.
		firstboot.ServeRename,
		firstboot.Local().Network().Register,
	}
}

// agentCommand returns the hidden command that lunar-machine.service runs.
func (c systemCommands) agentCommand() *cobra.Command {
	cmd := c.verb("agent", "Inspect and configure this machine on behalf of lunard", "", nil, nil)
	cmd.Hidden = true
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c.parsed = true
		listener, err := agentListener()
		if err != nil {
			return err
		}
		mux := http.NewServeMux()
		for _, register := range c.agentSubjects() {
			register(cmd.Context(), mux, os.Getenv("LUNAR_APPLIANCE") == "1")
		}
		closeShareLocks := shares.Register(cmd.Context(), mux)
		defer closeShareLocks()
		return agent.Serve(cmd.Context(), listener, mux)
	}
	return cmd
}

func agentListener() (net.Listener, error) {
	if path := os.Getenv(agent.SocketVariable); path != "" {
		return listen.Unix(path)
	}
	listeners, err := activation.Listeners()
	if err != nil || len(listeners) != 1 || listeners[0] == nil {
		return nil, errors.Join(errors.New("the agent must be started by lunar-machine.socket"), err)
	}
	return listeners[0], nil
}
