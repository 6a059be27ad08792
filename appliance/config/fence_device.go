package config

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// maxFenceOptions bounds the options of a fence device.
const maxFenceOptions = 64

// FenceDevice says how a standard (ClusterLabs) fence agent powers one node off.
type FenceDevice struct {
	Node         string `toml:"node" json:"node"`
	Agent        string `toml:"agent" json:"agent"` // a program, such as fence_ipmilan
	PasswordFile string `toml:"password_file" json:"password_file,omitempty"`
	// Options are the agent's parameters. The values are strings, integers or booleans.
	Options map[string]any `toml:"options" json:"options,omitempty"`
}

// Parameters returns the options as NAME=VALUE, sorted by name.
func (d *FenceDevice) Parameters() (lines []string) {
	for _, name := range slices.Sorted(maps.Keys(d.Options)) {
		lines = append(lines, fmt.Sprintf("%s=%v", name, d.Options[name]))
	}
	return lines
}

var fenceOptionName = regexp.MustCompile(`^[a-z][a-z0-9_-]*$`)

// reservedFenceOptions gives the remedy for each option that is refused. With any but the passwords, an agent could
// exit with status 0 and leave the node running, or power the node off during a test.
var reservedFenceOptions = map[string]string{
	"action":   "remove it: Lunar sets the action",
	"option":   "remove it: Lunar sets the action",
	"nodename": "remove it, and name the machine with the option plug",
	"help":     "remove it",
	"version":  "remove it",
	"password": "put the password into a file that only root can read, and set password_file",
	"passwd":   "put the password into a file that only root can read, and set password_file",
}

func checkFenceDevices(c *Config) (problem, remedy string) {
	seen := map[string]bool{}
	addressed := map[string]string{} // the node, by its agent and options
	for i, d := range c.Fence.Devices {
		if d.Node == "" || d.Agent == "" || strings.ContainsFunc(d.Node+d.Agent, unicode.IsControl) {
			return fmt.Sprintf("device %d lacks a valid node or agent", i+1),
				`set both, such as node = "n1" and agent = "fence_ipmilan"`
		}
		if seen[d.Node] {
			return fmt.Sprintf("node %q has two devices", d.Node),
				"keep one; a node with several power supplies needs a script in fence.agent"
		}
		seen[d.Node] = true
		if problem, remedy = d.check(); problem != "" {
			return fmt.Sprintf("node %q: %s", d.Node, problem), remedy
		}
		// The agent would power one machine off, and that would count as the fencing of the other.
		machine := strings.Join(append(d.Parameters(), d.Agent), "\n")
		if twin := addressed[machine]; twin != "" && len(d.Options) > 0 {
			return fmt.Sprintf("the nodes %q and %q have the same options", twin, d.Node),
				"give each node the address of its own BMC, or its own plug"
		}
		addressed[machine] = d.Node
	}
	return "", ""
}

// check quotes no option's value, which may be a secret.
func (d *FenceDevice) check() (problem, remedy string) {
	if problem, remedy = optionalPath(d.PasswordFile); problem != "" {
		return "password_file: " + problem, remedy
	}
	if len(d.Options) > maxFenceOptions {
		return fmt.Sprintf("has %d options", len(d.Options)), fmt.Sprintf("specify at most %d", maxFenceOptions)
	}
	for _, name := range slices.Sorted(maps.Keys(d.Options)) {
		switch {
		case !fenceOptionName.MatchString(name):
			return fmt.Sprintf("%q is not the name of an option", name),
				"use the names under STDIN PARAMETERS in the agent's manual page"
		case reservedFenceOptions[name] != "":
			return "the option " + name + " is not allowed", reservedFenceOptions[name]
		case !isFenceOptionValue(d.Options[name]):
			return "the option " + name + " has an invalid value", "specify one line of text, an integer, true or false"
		}
	}
	return "", ""
}

func isFenceOptionValue(value any) bool {
	switch v := value.(type) {
	case string:
		return !strings.ContainsFunc(v, unicode.IsControl)
	case int64, bool:
		return true
	}
	return false
}
