package firstboot

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
)

// The names of the settings. Credentials and kernel arguments prefix them with "lunar.".
const (
	NodeName    = "node-name"
	Network     = "network"
	SAN         = "san"
	JoinAddress = "join-address"
	JoinToken   = "join-token"
	SSHKey      = "ssh-key"
	NTP         = "ntp"
	Console     = "console"
)

// The values of Console, which selects what the machine's consoles offer.
const (
	ConsoleMenu   = "menu"   // the menu; the default
	ConsoleStatus = "status" // the status only
)

// Settings maps names to values. A missing setting has its default.
type Settings map[string]string

// maxValue bounds a value.
const maxValue = 16 << 10

// validators returns the check of each setting.
func validators() map[string]func(string) error {
	return map[string]func(string) error{
		NodeName: checkName, Network: checkNetwork, SAN: checkPortals, JoinAddress: checkJoin, JoinToken: checkToken,
		SSHKey: checkKeys, NTP: checkHosts, Console: checkConsole,
	}
}

// Names returns the names of all settings, in order.
func Names() []string {
	return []string{NodeName, Network, SAN, JoinAddress, JoinToken, SSHKey, NTP, Console}
}

// Check returns an error if the setting is unknown or the value invalid.
func Check(name, value string) error {
	check, known := validators()[name]
	switch {
	case !known:
		return fmt.Errorf("there is no such setting: valid settings are %s", strings.Join(Names(), ", "))
	case len(value) > maxValue:
		return fmt.Errorf("it has more than %d bytes", maxValue)
	case value == "":
		return nil
	case strings.ContainsFunc(value, func(r rune) bool { return r < ' ' && r != '\n' && r != '\t' }):
		return errors.New("it has control characters")
	}
	return check(value)
}

var nameForm = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?$`)

func checkName(s string) error {
	if !nameForm.MatchString(s) {
		return fmt.Errorf("%q is not a valid host name: use at most 63 letters, digits and hyphens", s)
	}
	return nil
}

var hostForm = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?$`)

func checkHost(s string) error {
	if net.ParseIP(s) == nil && !hostForm.MatchString(s) {
		return fmt.Errorf("%q is neither an address nor a host name", s)
	}
	return nil
}

func checkJoin(s string) error {
	host := s
	if h, _, err := net.SplitHostPort(s); err == nil {
		host = h
	}
	if inner, ok := strings.CutPrefix(host, "["); ok && strings.HasSuffix(inner, "]") {
		host = strings.TrimSuffix(inner, "]")
	}
	return checkHost(host)
}

// checkPortals accepts addresses or names, each with an optional port.
func checkPortals(s string) error {
	for _, portal := range fields(s) {
		if err := checkJoin(portal); err != nil {
			return err
		}
	}
	return nil
}

func checkToken(s string) error {
	if strings.ContainsAny(s, " \n\t") {
		return errors.New("it contains spaces: it must be one word, as `lunarctl cluster token` prints it")
	}
	return nil
}

func checkConsole(s string) error {
	if s != ConsoleMenu && s != ConsoleStatus {
		return fmt.Errorf("%q is neither %s nor %s", s, ConsoleMenu, ConsoleStatus)
	}
	return nil
}

func checkHosts(s string) error {
	for _, host := range fields(s) {
		if err := checkHost(host); err != nil {
			return err
		}
	}
	return nil
}

// checkKeys accepts lines of authorized_keys without options.
func checkKeys(s string) error {
	for line := range strings.Lines(s) {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		known := slices.ContainsFunc([]string{"ssh-", "ecdsa-", "sk-"}, func(p string) bool { return strings.HasPrefix(words[0], p) })
		if !known || len(words) < 2 {
			return fmt.Errorf("%.40q is not a valid public key: expected a line as in id_ed25519.pub, with "+
				"ssh-ed25519 and the key data", line)
		}
		if key, err := base64.StdEncoding.DecodeString(words[1]); err != nil || !wholeKey(key, words[0]) {
			return fmt.Errorf("the key that begins with %.40q is truncated or damaged", line)
		}
	}
	return nil
}

// wholeKey reports whether key consists of complete length-prefixed strings (RFC 4253 §6.6), the
// first of which is kind.
func wholeKey(key []byte, kind string) bool {
	for first := true; len(key) > 0; first = false {
		if len(key) < 4 {
			return false
		}
		n := binary.BigEndian.Uint32(key)
		key = key[4:]
		if uint64(n) > uint64(len(key)) || first && string(key[:n]) != kind {
			return false
		}
		key = key[n:]
	}
	return true
}

func fields(s string) []string {
	return strings.FieldsFunc(s, func(r rune) bool { return strings.ContainsRune(" ,\n\t", r) })
}
