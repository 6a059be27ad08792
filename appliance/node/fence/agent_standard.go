package fence

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"lunar/appliance/config"
	"lunar/appliance/internal/rootcmd"
	"lunar/appliance/internal/secret"
)

// The actions of a standard agent that Lunar uses, and the exit status and output by which status reports "off".
const (
	actionOff    = "off"
	actionStatus = "status"
	statusOff    = 2
	outputOff    = "Status: OFF"
)

// deviceOf returns a node's fence device, or nil.
func (o AgentOptions) deviceOf(node string) *config.FenceDevice {
	for i := range o.Devices {
		if o.Devices[i].Node == node {
			return &o.Devices[i]
		}
	}
	return nil
}

// standardCall returns the call of a standard agent, which takes no arguments and reads lines of NAME=VALUE from its
// standard input. The password is read for each call, so a new password needs no restart.
func standardCall(d *config.FenceDevice, action string) (agentCall, error) {
	if d.PasswordFile == "" {
		return callWithPassword(d, action, ""), nil
	}
	password, err := readPassword(d.PasswordFile)
	if err != nil {
		return agentCall{}, fmt.Errorf("the password_file of node %s: %w", d.Node, err)
	}
	return callWithPassword(d, action, password), nil
}

func callWithPassword(d *config.FenceDevice, action, password string) agentCall {
	lines := append([]string{"action=" + action, "nodename=" + d.Node}, d.Parameters()...)
	if password != "" || d.PasswordFile != "" {
		lines = append(lines, "password="+password)
	}
	return agentCall{
		command:  rootcmd.Command{Args: []string{d.Agent}, Stdin: strings.Join(lines, "\n") + "\n"},
		name:     fmt.Sprintf("%s %s %s", filepath.Base(d.Agent), action, d.Node),
		password: password,
	}
}

func readPassword(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("%w; put the file below /etc/lunar, since lunard sees neither /root nor /home", err)
	}
	defer func() { _ = file.Close() }()
	password, err := secret.ReadLine(file)
	if err != nil {
		return "", fmt.Errorf("%s %w", path, err)
	}
	return password, nil
}
