package bmc

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"lunar/appliance/config"
	"lunar/appliance/internal/rootcmd"
	"lunar/appliance/internal/secret"
)

// privilege returns the level that each IPMI session requests. Both levels may switch the power, and a BMC refuses a
// level above the account's, so a session proves the right to power off.
func (d Device) privilege() string {
	if d.Operator {
		return "operator"
	}
	return "administrator"
}

// Agent returns the settings of the standard agent for an IPMI device, without the password.
func (d Device) Agent(node string) *config.FenceDevice {
	options := map[string]any{
		"ip": d.Address.Addr().String(), "ipport": d.Address.Port(), "username": d.User,
		"lanplus": true, "privlvl": d.privilege(),
	}
	if d.Cipher != 0 {
		options["cipher"] = d.Cipher
	}
	return &config.FenceDevice{Node: node, Agent: "fence_ipmilan", Options: options}
}

// Identify returns the system UUID that an IPMI device reports, or "" if it reports no UUID. It fails if the device has
// a UUID and the BMC reports another.
func (d Device) Identify(ctx context.Context, runner rootcmd.Runner) (UUID, error) {
	id, err := d.systemGUID(ctx, runner)
	if err == nil {
		err = d.checkUUID(id)
	}
	if err != nil {
		return "", d.wrap(err)
	}
	return id, nil
}

// rawUUID matches the line in which ipmitool prints a response of 16 bytes.
var rawUUID = regexp.MustCompile(`(?m)^( [0-9a-f]{2}){16}$`)

// levelRefused matches what ipmitool prints if the BMC refuses the privilege level, during the login or after it.
var levelRefused = regexp.MustCompile(`(invalid|unauthorized) role|Set Session Privilege Level to \w+ failed:`)

func (d Device) systemGUID(ctx context.Context, runner rootcmd.Runner) (UUID, error) {
	args := []string{
		"ipmitool", "-v", "-I", "lanplus", "-H", d.Address.Addr().String(), "-p", strconv.Itoa(int(d.Address.Port())),
		"-U", d.User, "-E", "-R", "2", "-L", strings.ToUpper(d.privilege()),
	}
	if d.Cipher != 0 {
		args = append(args, "-C", strconv.Itoa(d.Cipher))
	}
	args = append(args, "raw", "0x06", "0x37") // Get System GUID
	result, err := runner.Run(ctx, rootcmd.Command{Args: args, Env: []string{"IPMITOOL_PASSWORD=" + d.Password}})
	switch out := result.Output; {
	case err == nil:
		return ParseUUID(rawUUID.FindString(out)), nil
	case strings.Contains(out, "cmd=0x37 rsp=0xc1"): // the command is optional
		return "", nil
	case levelRefused.MatchString(out):
		return "", fmt.Errorf("it denies the user %s the privilege level %s; raise the user's level for IPMI over LAN",
			d.User, d.privilege())
	case strings.Contains(out, "no response from RAKP"):
		return "", errors.New("it answers, but has not completed the login")
	case strings.Contains(out, "RAKP"):
		return "", errCredentials
	case strings.Contains(out, "Get Auth Capabilities error"):
		return "", errors.New("it does not answer; check the address, and that IPMI over LAN is enabled")
	}
	return "", fmt.Errorf("ipmitool: %w: %.300s", err,
		strings.Join(strings.Fields(secret.Hide(result.Output, d.Password)), " "))
}
