package san

import (
	"cmp"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/internal/dnsname"
	"lunar/appliance/internal/secret"
)

const (
	maxConnections = 16  // of a machine
	maxPortals     = 16  // of a connection
	maxTargets     = 64  // at a portal
	maxCredential  = 255 // bytes of a CHAP user or secret, as in open-iscsi

	// bootName is the connection that stands for the appliance's setting san.
	bootName = "boot"
)

var (
	defaultPorts = map[string]string{api.SANISCSI: "3260", api.SANNVMeTCP: "4420"}

	nameForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,31}$`)
	// A target's name becomes an argument of a program and the name of a folder.
	targetForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.:_-]{0,222}$`)
)

// Connection holds the settings for one array. Its JSON form is stored.
type Connection struct {
	Name string `json:"name"`
	api.ConnectSAN
}

// Normalized returns the connection in its canonical form, or says what is wrong with it.
func (c Connection) Normalized() (Connection, error) {
	c.Protocol = cmp.Or(c.Protocol, api.SANISCSI)
	c.Target = strings.TrimFunc(c.Target, isSeparator)
	portals := strings.FieldsFunc(strings.Join(c.Portals, ","), isSeparator)
	switch none := (api.SANCredentials{}); {
	case defaultPorts[c.Protocol] == "":
		return c, api.Errorf(api.Invalid, "the protocol %.40q is neither iscsi nor nvme-tcp", c.Protocol).
			WithHint("Fibre Channel needs no connection: zone the node's WWPNs, and rescan")
	case len(portals) == 0 || len(portals) > maxPortals:
		return c, api.Errorf(api.Invalid, "a connection needs 1 to %d portals", maxPortals)
	case c.Target != "" && !targetForm.MatchString(c.Target):
		return c, api.Errorf(api.Invalid, "the target %.60q is not an IQN or NQN", c.Target)
	case c.Protocol != api.SANISCSI && (c.CHAP != none || c.DiscoveryCHAP != none):
		return c, api.Errorf(api.Invalid, "CHAP is supported only for iSCSI")
	}
	c.Portals = nil
	for _, text := range portals {
		portal, err := parsePortal(text, defaultPorts[c.Protocol])
		if err != nil {
			return c, err
		}
		if slices.Contains(c.Portals, portal) {
			return c, api.Errorf(api.Invalid, "the portal %s is listed twice", portal)
		}
		c.Portals = append(c.Portals, portal)
	}
	return c, cmp.Or(checkName(c.Name), checkCredentials("CHAP", c.CHAP),
		checkCredentials("discovery CHAP", c.DiscoveryCHAP))
}

func isSeparator(r rune) bool { return unicode.IsSpace(r) || r == ',' || r == '\ufeff' }

func checkName(name string) error {
	if name == bootName {
		return api.Errorf(api.Invalid, "the connection %s is reserved for the appliance's setting san", bootName).
			WithHint("change that setting on the machine's screen, or choose another name")
	}
	if !nameForm.MatchString(name) {
		return api.Errorf(api.Invalid, "the name %.40q must consist of 1 to 32 letters, digits, - and _", name)
	}
	return nil
}

// parsePortal returns host:port.
func parsePortal(text, defaultPort string) (string, error) {
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host, port = strings.TrimSuffix(strings.TrimPrefix(text, "["), "]"), defaultPort
	}
	host = strings.ToLower(host)
	if address, err := netip.ParseAddr(host); err == nil && address.Zone() == "" {
		host = address.Unmap().String()
	} else if !dnsname.Valid(host) || strings.HasSuffix(host, ".") {
		return "", api.Errorf(api.Invalid, "the portal %.60q is neither an IP address nor a host name", text)
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil || number == 0 {
		return "", api.Errorf(api.Invalid, "the portal %.60q has an invalid port", text)
	}
	return net.JoinHostPort(host, strconv.FormatUint(number, 10)), nil
}

// checkCredentials refuses values that open-iscsi would change when it reads its record.
func checkCredentials(kind string, c api.SANCredentials) error {
	switch {
	case (c.User == "") != (c.Secret == ""), c.User == "" && c.MutualUser != "":
		return api.Errorf(api.Invalid, "%s needs both a user and a secret", kind)
	case (c.MutualUser == "") != (c.MutualSecret == ""):
		return api.Errorf(api.Invalid, "mutual %s needs both a user and a secret", kind)
	case c.Secret != "" && c.Secret == c.MutualSecret:
		return api.Errorf(api.Invalid, "mutual %s needs two different secrets", kind)
	}
	for _, field := range [][2]string{
		{"user", c.User}, {"secret", c.Secret}, {"mutual user", c.MutualUser}, {"mutual secret", c.MutualSecret},
	} {
		if len(field[1]) > maxCredential {
			return api.Errorf(api.Invalid, "the %s %s has more than %d bytes", kind, field[0], maxCredential)
		}
		if unseen := secret.Unseen(field[1]); unseen != "" {
			return api.Errorf(api.Invalid, "the %s %s %s", kind, field[0], unseen)
		}
	}
	return nil
}

// includes reports whether the connection's settings call for a session.
func (c Connection) includes(s session) bool {
	return s.owner == c.Name && s.protocol == c.Protocol && slices.Contains(c.Portals, s.portal) &&
		(c.Target == "" || c.Target == s.target)
}
