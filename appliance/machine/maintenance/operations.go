// Package maintenance has the machine agent's operations that describe, update and reboot a machine.
package maintenance

import (
	"path/filepath"
	"regexp"

	"lunar/appliance/api"
	"lunar/appliance/machine/agent"
)

// The operations. All but Describe need an appliance.
const (
	Describe agent.Operation[struct{}, api.Machine] = "machine.describe"
	ReadBoot agent.Operation[struct{}, Boot]        = "machine.boot"
	// Reboot drains the node and returns once the shutdown has begun.
	Reboot agent.Operation[RebootOptions, struct{}] = "machine.reboot"

	// Inspect checks the beginning of a bundle, and Verify a whole bundle. Neither changes the machine.
	Inspect agent.Operation[Head, Versions]   = "update.inspect"
	Verify  agent.Operation[Bundle, struct{}] = "update.verify"
	// Install writes a bundle to the unused slot, for a trial at the next boot. Withdraw cancels that trial.
	Install  agent.Operation[Bundle, struct{}] = "update.install"
	Withdraw agent.Operation[Bundle, struct{}] = "update.withdraw"
)

// Boot describes the current boot of an appliance.
type Boot struct {
	ID        string `json:"id"`
	Version   string `json:"version"`
	Trial     bool   `json:"trial,omitempty"`     // the version is not confirmed yet
	Missing   string `json:"missing,omitempty"`   // why the trial would fail now
	Next      string `json:"next,omitempty"`      // the version that the next boot tries
	Rebooting bool   `json:"rebooting,omitempty"` // Reboot has begun the shutdown
}

// RebootOptions are the arguments of Reboot.
type RebootOptions struct {
	Force bool `json:"force,omitempty"` // accept an outage
}

// Head is the beginning of a bundle.
type Head struct {
	Data          []byte `json:"data"`
	AllowUnsigned bool   `json:"allowUnsigned,omitempty"` // if the machine has no trusted key
}

// Versions is the result of Inspect.
type Versions struct {
	Running string `json:"running"`
	Bundle  string `json:"bundle"`
}

// Bundle identifies a bundle that lunard has stored at BundleFile.
type Bundle struct {
	ID            string `json:"id"` // hexadecimal
	Version       string `json:"version"`
	AllowUnsigned bool   `json:"allowUnsigned,omitempty"`
}

// Folder returns the folder for the files of rolling updates in lunard's state directory.
func Folder(stateDir string) string { return filepath.Join(stateDir, "update") }

// BundleFile returns the path of a stored bundle.
func BundleFile(stateDir, id string) (string, error) {
	if !bundleID.MatchString(id) {
		return "", api.Errorf(api.Invalid, "%.40q is not the ID of an update", id)
	}
	return filepath.Join(Folder(stateDir), id+".lunar"), nil
}

var bundleID = regexp.MustCompile(`^[0-9a-f]{16}$`)
