// Package bmc describes a baseboard management controller as a fence device, and asks it which machine it controls.
// It speaks Redfish itself, and leaves IPMI to ipmitool and fence_ipmilan.
package bmc

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/internal/secret"
)

// The longest credentials, in bytes.
const (
	maxIPMIUser     = 16
	maxIPMIPassword = 20
	maxCredential   = 255
)

var defaultPorts = map[string]uint16{api.FenceIPMI: 623, api.FenceRedfish: 443}

// Device is a BMC with its credentials.
type Device struct {
	Type           string
	Address        netip.AddrPort
	User, Password string
	Cipher         int
	Operator       bool   // IPMI: request that privilege level instead of Administrator
	Insecure       bool   // Redfish: accept any certificate, unless there is a Fingerprint
	Fingerprint    string // Redfish: accept only this certificate
	UUID           UUID   // that the BMC must report; empty if unknown
	Binding        Binding
}

// Parse validates a request. It accepts no host name: DNS may be down when fencing is needed, and two names could hide
// that two nodes have one BMC.
func Parse(r api.SetFenceDevice) (Device, error) {
	d := Device{Type: r.Type, User: r.User, Password: r.Password, Cipher: r.Cipher, Insecure: r.Insecure}
	text := strings.TrimFunc(r.Address, func(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' })
	text = strings.TrimSuffix(strings.TrimPrefix(text, "https://"), "/")
	address, err := netip.ParseAddrPort(text)
	if err != nil {
		ip, _ := netip.ParseAddr(strings.Trim(text, "[]"))
		address = netip.AddrPortFrom(ip, defaultPorts[r.Type])
	}
	ip := address.Addr().Unmap()
	d.Address = netip.AddrPortFrom(ip, address.Port())
	switch {
	case defaultPorts[r.Type] == 0:
		return d, api.Errorf(api.Invalid, "the type %.40q is neither ipmi nor redfish", r.Type)
	case !ip.IsValid() || ip.Zone() != "" || address.Port() == 0:
		return d, api.Errorf(api.Invalid, "%.60q is not an IP address with an optional port", r.Address).
			WithHint("fencing must not depend on DNS")
	case !ip.IsGlobalUnicast():
		return d, api.Errorf(api.Invalid, "a BMC cannot have the loopback, link-local or multicast address %s", ip).
			WithHint("use the address at which the other nodes reach it")
	case r.Cipher != 0 && (r.Type != api.FenceIPMI || r.Cipher != 3 && r.Cipher != 17):
		return d, api.Errorf(api.Invalid, "the cipher suite must be 3 or 17, and applies only to IPMI")
	case r.Insecure && r.Type != api.FenceRedfish:
		return d, api.Errorf(api.Invalid, "only Redfish has a certificate to accept")
	}
	maxUser, maxPassword := maxCredential, maxCredential
	if r.Type == api.FenceIPMI {
		maxUser, maxPassword = maxIPMIUser, maxIPMIPassword
	}
	if err := checkCredential("user", r.User, maxUser); err != nil {
		return d, err
	}
	return d, checkCredential("password", r.Password, maxPassword)
}

// checkCredential refuses values that a fence agent would change, or read as further options.
func checkCredential(what, value string, limit int) error {
	switch unseen := secret.Unseen(value); {
	case value == "" || len(value) > limit:
		return api.Errorf(api.Invalid, "the BMC's %s must have 1 to %d bytes", what, limit)
	case unseen != "":
		return api.Errorf(api.Invalid, "the BMC's %s %s", what, unseen)
	case strings.HasPrefix(value, `"`) && strings.HasSuffix(value, `"`):
		return api.Errorf(api.Invalid, "the BMC's %s is enclosed in quotation marks, which fence agents remove", what)
	}
	return nil
}

var errCredentials = errors.New("it rejected the user or password")

// checkUUID fails if the device has a UUID and the BMC has reported another.
func (d Device) checkUUID(reported UUID) error {
	if d.UUID != "" && !d.UUID.Matches(reported) {
		return errors.New("it controls a different machine than when the fence device was set")
	}
	return nil
}

func (d Device) wrap(err error) error { return fmt.Errorf("the BMC at %s: %w", d.Address, err) }
