package bmc

import (
	"os"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/internal/rootcmd"
)

// OpenIPMI's simulator grants every level, so a script prints what ipmitool prints for a BMC that refuses one.
func TestPrivilegeLevel(t *testing.T) {
	bin := t.TempDir()
	const script = `#!/bin/sh
case "$*" in *"-L OPERATOR"*) exit 0; esac
echo "$REFUSAL"; exit 1`
	if err := os.WriteFile(bin+"/ipmitool", []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	d := Device{Type: api.FenceIPMI, User: "lunar"}
	for refusal, want := range map[string]string{
		"RAKP 2 message indicates an error : unauthorized role requested":     "the privilege level administrator",
		"Set Session Privilege Level to ADMINISTRATOR failed: Unknown (0x81)": "the privilege level administrator",
		"> RAKP 2 HMAC is invalid": "rejected the user or password",
	} {
		t.Setenv("REFUSAL", refusal)
		_, err := d.Identify(t.Context(), rootcmd.Runner{})
		wantError(t, err, want)
	}
	d.Operator = true
	_, err := d.Identify(t.Context(), rootcmd.Runner{})
	if err != nil || !slices.Contains(d.Agent("n1").Parameters(), "privlvl=operator") {
		t.Errorf("%v, %v", err, d.Agent("n1"))
	}
}
