package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/machine/firstboot"
)

// menuItem is one entry of the menu.
type menuItem struct {
	key       byte
	label     string
	available func(*console, *machineStatus) bool // nil means always
	do        func(*console, context.Context) (string, error)
}

var errCancelled = errors.New("nothing was changed")

func menuItems() []menuItem {
	damaged := func(_ *console, s *machineStatus) bool { return s.damaged }
	return []menuItem{
		{'1', "network: dhcp, or 192.0.2.10/24,gateway=192.0.2.1,dns=192.0.2.53,interface=eth0; separate several by ;",
			nil, (*console).resetNetwork},
		{'2', "node name; with a volume or in a cluster, only the machine is renamed",
			nil, editSetting(firstboot.NodeName)},
		{'3', "join a cluster", nil, (*console).join},
		{'4', "ssh key of root; empty turns ssh off", nil, editSetting(firstboot.SSHKey)},
		{'5', "time servers", nil, editSetting(firstboot.NTP)},
		{'6', "set the clock", nil, (*console).setClock},
		{'7', "restart lunard", nil, (*console).restartDaemon},
		{'8', "free space: delete old journals", nil, command("journalctl", "--rotate", "--vacuum-size=16M")},
		{'9', "iSCSI SAN: portal addresses, separated by commas", nil, editSetting(firstboot.SAN)},
		{'w', "web console: turn it on, and issue a one-time administrator password", nil,
			withConfirmation((*console).issuePassword)},
		{'a', "browser setup: let web administrators admit nodes (equals root access)", nil,
			withConfirmation((*console).allowBrowserSetup)},
		{'c', "check and repair the state partition, then restart", damaged, (*console).repairState},
		{'x', "erase the state partition, then restart: this node's settings and cluster membership are lost",
			damaged, (*console).resetState},
		{'b', "roll back to the other image, and restart",
			func(_ *console, s *machineStatus) bool { return s.otherVersion != "" },
			withConfirmation((*console).rollback)},
		{'r', "restart the machine", nil, withConfirmation(stopMachine("reboot"))},
		{'p', "power off", nil, withConfirmation(stopMachine("poweroff"))},
		{'l', "log in", func(*console, *machineStatus) bool { return rootHasPassword("/etc/shadow") }, (*console).logIn},
		{'s', "open a shell (recovery boot)",
			func(c *console, _ *machineStatus) bool { return c.m.inRecovery() }, (*console).shell},
	}
}

// menu lists the available items and runs the chosen one.
func (c *console) menu(ctx context.Context, s *machineStatus) error {
	if s.locked {
		c.result = "The menu is disabled by the console setting.\r\n"
		return nil
	}
	var offered []menuItem
	c.t.printf("\n")
	for _, a := range menuItems() {
		if a.available == nil || a.available(c, s) {
			offered = append(offered, a)
			c.t.printf("  %c  %s\n", a.key, a.label)
		}
	}
	c.t.printf("Which option? (any other key cancels) ")
	key := make([]byte, 16)
	n, err := c.t.read(key, c.done, inputLimit)
	c.t.printf("\n")
	if err != nil || n != 1 {
		return nil //nolint:nilerr // whoever opened the menu has gone, or the console ends
	}
	for _, a := range offered {
		if a.key == key[0] {
			c.runItem(ctx, &a)
		}
	}
	return nil
}

func (c *console) runItem(ctx context.Context, a *menuItem) {
	said, err := a.do(c, ctx)
	switch {
	case errors.Is(err, errCancelled):
		c.result = "Nothing was changed.\r\n"
	case err != nil:
		c.result = "FAILED: " + printable(err.Error()) + "\r\n"
	default:
		c.result = printable(said) + "\r\n"
	}
}

// inputLimit bounds the wait at a prompt.
const inputLimit = 2 * time.Minute

// prompt reads a line with echo.
func (c *console) prompt(prompt string) (string, error) { return c.readLine(prompt, c.t.lineMode) }

func (c *console) readLine(prompt string, edit func() error) (string, error) {
	if err := edit(); err != nil {
		return "", err
	}
	defer func() { _ = c.t.keyMode() }()
	c.t.printf("%s", prompt)
	buf := make([]byte, 4096)
	n, err := c.t.read(buf, c.done, inputLimit)
	if errors.Is(err, errInputTimeout) || errors.Is(err, os.ErrClosed) || errors.Is(err, io.EOF) {
		c.t.printf("\n")
		return "", errCancelled
	}
	return strings.TrimSpace(string(buf[:n])), err
}

// editSetting returns an action that prompts for a setting and applies it.
func editSetting(name string) func(*console, context.Context) (string, error) {
	return func(c *console, ctx context.Context) (string, error) {
		value, err := c.prompt(name + " (empty: the default): ")
		if err != nil {
			return "", err
		}
		return c.change(ctx, [][2]string{{name, value}})
	}
}

// resetNetwork asks before it applies the setting Network, which replaces the machine's whole network configuration.
func (c *console) resetNetwork(ctx context.Context) (string, error) {
	c.t.printf("This deletes all configured addresses, bonds, VLANs, routes and name servers.\n")
	return withConfirmation(editSetting(firstboot.Network))(c, ctx)
}

func (c *console) change(ctx context.Context, settings [][2]string) (string, error) {
	for _, s := range settings { // validate all before changing any
		if err := firstboot.Check(s[0], s[1]); err != nil {
			return "", fmt.Errorf("%s: %w", s[0], err)
		}
	}
	var reload [][]string
	for _, s := range settings {
		r, err := c.m.First.Set(s[0], s[1])
		if err != nil {
			return "", err
		}
		if why := r.Problems[s[0]]; why != "" {
			return "", errors.New(why)
		}
		reload = firstboot.Reload(s[0])
	}
	for _, words := range reload {
		if _, err := command(words...)(c, ctx); err != nil {
			return "", fmt.Errorf("the setting is saved, but takes effect only at the next boot: %w", err)
		}
	}
	return "Set.", nil
}

func (c *console) join(ctx context.Context) (string, error) {
	address, err := c.prompt("address of a node of the cluster (empty with a join code): ")
	if err != nil {
		return "", errors.Join(errCancelled, err)
	}
	token, err := c.readLine("token from `lunarctl cluster token` on that node (input is hidden): ", c.t.secretMode)
	if err != nil || token == "" {
		return "", errors.Join(errCancelled, err)
	}
	if address == "" && !strings.Contains(token, "@") {
		return "", errors.New("enter the address of a member, or a join code from `lunarctl cluster token --code`")
	}
	_, err = c.change(ctx, [][2]string{{firstboot.JoinAddress, address}, {firstboot.JoinToken, token}})
	return "lunard will restart and join the cluster.", err
}

// clockLayout is the format in which a time is typed, in UTC.
const clockLayout = "2006-01-02 15:04"

func (c *console) setClock(context.Context) (string, error) {
	text, err := c.prompt("time in UTC, such as " + clockLayout + ": ")
	if err != nil || text == "" {
		return "", errors.Join(errCancelled, err)
	}
	t, err := time.Parse(clockLayout, text)
	if err != nil {
		return "", fmt.Errorf("%q is not a valid time such as %s", text, clockLayout)
	}
	tv := unix.NsecToTimeval(t.UnixNano())
	if err := unix.Settimeofday(&tv); err != nil {
		return "", fmt.Errorf("set the clock: %w", err)
	}
	if err := setHardwareClock(t); err != nil {
		//nolint:nilerr // shown to the user
		return "The clock is set, but only until the next power-off: " + err.Error(), nil
	}
	return "The clock is set.", nil
}

// commandLimit bounds a command of the menu.
const commandLimit = 2 * time.Minute

// command returns an action that runs a program.
func command(words ...string) func(*console, context.Context) (string, error) {
	return func(_ *console, ctx context.Context) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, commandLimit)
		defer cancel()
		out, err := exec.CommandContext(ctx, words[0], words[1:]...).CombinedOutput()
		if err != nil {
			return "", fmt.Errorf("%s: %w: %s", strings.Join(words, " "), err, strings.TrimSpace(string(out)))
		}
		return "Done.", nil
	}
}

// withConfirmation returns an action that runs do only if the user types yes.
func withConfirmation(do func(*console, context.Context) (string, error)) func(*console, context.Context) (string, error) {
	return func(c *console, ctx context.Context) (string, error) {
		if answer, err := c.prompt("Type yes to continue: "); err != nil || answer != "yes" {
			return "", errors.Join(errCancelled, err)
		}
		return do(c, ctx)
	}
}

func (c *console) repairState(ctx context.Context) (string, error) {
	return withConfirmation(func(c *console, ctx context.Context) (string, error) {
		out, err := exec.CommandContext(ctx, "e2fsck", "-f", "-y", c.m.statePartition()).CombinedOutput()
		var exit *exec.ExitError
		if errors.As(err, &exit) && exit.ExitCode() < 4 { // errors were repaired
			err = nil
		}
		if err != nil {
			return "", fmt.Errorf("e2fsck: %w: %s", err, strings.TrimSpace(string(out)))
		}
		return command("systemctl", "reboot")(c, ctx)
	})(c, ctx)
}

// wipeBytes is how much of the state partition is zeroed so that the initrd formats it.
const wipeBytes = 1 << 20

func (c *console) resetState(ctx context.Context) (string, error) {
	return withConfirmation(func(c *console, ctx context.Context) (string, error) {
		f, err := os.OpenFile(c.m.statePartition(), os.O_WRONLY|unix.O_EXCL, 0)
		if err != nil {
			return "", err
		}
		_, err = f.WriteAt(make([]byte, wipeBytes), 0)
		if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
			return "", err
		}
		return command("systemctl", "reboot")(c, ctx)
	})(c, ctx)
}

// rootHasPassword reports whether the shadow(5) file has a password for root.
func rootHasPassword(shadow string) bool {
	text, err := os.ReadFile(shadow)
	if err != nil {
		return false
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Split(line, ":"); len(f) > 1 && f[0] == "root" {
			return strings.HasPrefix(f[1], "$")
		}
	}
	return false
}

func (c *console) logIn(ctx context.Context) (string, error) { return c.runInteractive(ctx, "login") }

func (c *console) shell(ctx context.Context) (string, error) {
	return c.runInteractive(ctx, "sulogin", "--force")
}

// runInteractive gives the terminal to a program until it exits.
func (c *console) runInteractive(ctx context.Context, words ...string) (string, error) {
	if err := c.t.close(); err != nil {
		return "", err
	}
	defer func() { _ = c.t.keyMode() }()
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.t.in, c.t.out, c.t.out
	_ = cmd.Run() // a shell's exit status is irrelevant
	return "", nil
}
