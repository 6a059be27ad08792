package shares

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"lunar/appliance/api"
)

// MaxValue bounds the bytes of each text setting. The kernel accepts no longer mount parameter.
const MaxValue = 255

// Share describes what to mount.
type Share struct {
	Type     string         `json:"type"`    // api.DestinationNFS or api.DestinationSMB
	Host     string         `json:"host"`    // the server's name or address
	Address  netip.AddrPort `json:"address"` // where lunard has reached Host
	Path     string         `json:"path"`    // on the server: /EXPORT or SHARE, optionally followed by /FOLDER
	User     string         `json:"user,omitempty"`
	Password string         `json:"password,omitempty"`

	RequireEncryption bool `json:"requireEncryption,omitempty"` // SMB: refuse a server that does not encrypt
}

var hostName = regexp.MustCompile(`^\w[\w.-]{0,252}$`)

// IsHost reports whether text is a host name, or an IP address without a zone.
func IsHost(text string) bool {
	a, err := netip.ParseAddr(text)
	return err == nil && a.Zone() == "" || hostName.MatchString(text)
}

// CheckText refuses a value that is empty, too long or has control characters. Its error does not quote the value.
func CheckText(what, value string) error {
	switch {
	case value == "":
		return api.Errorf(api.Invalid, "the %s is missing", what)
	case len(value) > MaxValue:
		return api.Errorf(api.Invalid, "the %s can have at most %d bytes", what, MaxValue)
	case !utf8.ValidString(value) || strings.ContainsFunc(value, unicode.IsControl):
		return api.Errorf(api.Invalid, "the %s contains a control character or invalid UTF-8", what)
	}
	return nil
}

// CheckPath is CheckText for a path on a server.
func CheckPath(what, path string) error {
	if strings.Contains(path, `\`) || slices.Contains(strings.Split(path, "/"), "..") {
		return api.Errorf(api.Invalid, `the %s must not contain ".." or a backslash`, what)
	}
	return CheckText(what, path)
}

// Check validates all fields except Address.
func (s Share) Check() error {
	switch {
	case !IsHost(s.Host):
		return api.Errorf(api.Invalid, "%.80q is not a host name or an IP address", s.Host)
	case s.Type == api.DestinationSMB:
		return s.checkSMB()
	case s.Type != api.DestinationNFS:
		return api.Errorf(api.Invalid, "%.80q is not a type of share", s.Type)
	case s.User != "" || s.Password != "":
		return api.Errorf(api.Invalid, "NFS takes no user name or password")
	case !strings.HasPrefix(s.Path, "/"):
		return api.Errorf(api.Invalid, "the export path must begin with a slash, as in /srv/backups")
	}
	return CheckPath("export path", s.Path)
}
