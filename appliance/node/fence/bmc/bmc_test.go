package bmc

import (
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestBadDevices(t *testing.T) {
	for want, change := range map[string]func(*api.SetFenceDevice){
		"neither ipmi":      func(r *api.SetFenceDevice) { r.Type = "ilo" },
		"not an IP address": func(r *api.SetFenceDevice) { r.Address = "bmc.example" },
		"loopback":          func(r *api.SetFenceDevice) { r.Address = "127.0.0.1" },
		"3 or 17":           func(r *api.SetFenceDevice) { r.Cipher = 1 },
		"1 to 20 bytes":     func(r *api.SetFenceDevice) { r.Password = strings.Repeat("x", 21) },
		"U+000A":            func(r *api.SetFenceDevice) { r.User = "two\nlines" },
		"quotation marks":   func(r *api.SetFenceDevice) { r.Password = `"x"` },
	} {
		r := api.SetFenceDevice{Type: api.FenceIPMI, Address: " 192.0.2.1\r\n", User: "u", Password: "p"}
		change(&r)
		_, err := Parse(r)
		apitest.WantRefusal(t, err, api.Invalid, want)
	}
}

func TestUUIDs(t *testing.T) {
	u := ParseUUID("00112233-4455-6677-8899-AABBCCDDEEFF")
	for other, want := range map[UUID]bool{
		"00112233445566778899aabbccddeeff": true, "33221100554477668899aabbccddeeff": true,
		"ffeeddccbbaa99887766554433221100": true, "00112233445566778899aabbccddffee": false, "": false,
	} {
		if u.Matches(other) != want {
			t.Errorf("%s: not %v", other, want)
		}
	}
	for _, text := range []string{"", strings.Repeat("ff", 16), "00020003-0004-0005-0006-000700080009"} {
		if u := ParseUUID(text); u != "" || u.Matches(u) {
			t.Errorf("%q identifies a machine", text)
		}
	}
}

func FuzzDevice(f *testing.F) {
	f.Add("redfish", "https://[2001:db8::1]/", "admin", "00112233-4455-6677-8899-aabbccddeeff")
	f.Fuzz(func(t *testing.T, kind, address, user, text string) {
		if u := ParseUUID(text); u != "" && !u.Matches(u) {
			t.Fatal(u)
		}
		d, err := Parse(api.SetFenceDevice{Type: kind, Address: address, User: user, Password: text})
		if err == nil && strings.ContainsAny(strings.Join(d.Agent("n").Parameters(), "")+d.Password, "\r\n\x00") {
			t.Fatal(d)
		}
	})
}
