package config

import (
	"slices"
	"strings"
	"testing"
)

const fenceDevice = "[[fence.devices]]\nnode = \"n1\"\nagent = \"fence_ipmilan\"\n"

func TestFenceDevice(t *testing.T) {
	c, err := Parse("f", []byte(fenceDevice+`options = { ip = "192.0.2.1", lanplus = true, ipport = 623 }`))
	if err != nil {
		t.Fatal(err)
	}
	if got := c.Fence.Devices[0].Parameters(); !slices.Equal(got, []string{"ip=192.0.2.1", "ipport=623", "lanplus=true"}) {
		t.Error(got)
	}
}

var badFenceDevices = map[string]string{
	fenceDevice:                        "two devices",
	"[[fence.devices]]\nnode = \"n2\"": "device 2 lacks",
	`password_file = "relative"`:       "password_file",
	`ip = "192.0.2.1"`:                 "unknown key",
	`options = { action = "reboot" }`:  "action is not allowed",
	`options = { nodename = "n2" }`:    "nodename is not allowed",
	"options = { ip = \"a\" }\n" + strings.Replace(fenceDevice, "n1", "n2", 1) + `options = { ip = "a" }`: "same options",
	`options = { version = true }`:        "version is not allowed",
	`options = { password = "hunter2" }`:  "set password_file",
	`options = { "action=off #" = "" }`:   "not the name",
	`options = { ip = "x\naction=off" }`:  "invalid value",
	`options = { ip = ["hunter2", "b"] }`: "invalid value",
}

func TestBadFenceDevices(t *testing.T) {
	for text, want := range badFenceDevices {
		_, err := Parse("f", []byte(fenceDevice+text))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// FuzzFenceDevice checks that no accepted option can replace the action.
func FuzzFenceDevice(f *testing.F) {
	f.Add(`options = { ip = "192.0.2.1" }`)
	for text := range badFenceDevices {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		c, _ := Parse("f", []byte(fenceDevice+text))
		for _, d := range c.Fence.Devices {
			for _, line := range d.Parameters() {
				if strings.ContainsAny(line, "\r\n") || strings.HasPrefix(strings.TrimSpace(line), "action=") {
					t.Errorf("%q is accepted", line)
				}
			}
		}
	})
}
