package hostpaths

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
)

// multipathConfig equals the section in docs/connect.md.
const multipathConfig = `devices {
    device {
        vendor "LUNAR"
        product ".*"
        detect_prio no
        prio alua
        prio_args exclusive_pref_bit
        path_grouping_policy group_by_prio
        failback immediate
        no_path_retry queue
    }
}`

var (
	addressForm     = regexp.MustCompile(`^[A-Za-z0-9:][A-Za-z0-9.:%_-]{0,252}$`)
	powerShellQuote = regexp.MustCompile("['\u2018\u2019\u201a\u201b]") // PowerShell also accepts typographic quotes
)

type portal struct{ address, port string }

func (p portal) shellWord() string { return terminal.ShellWord(net.JoinHostPort(p.address, p.port)) }

// parsePortal reads an address with an optional port. A port alone gets a placeholder as its address.
func parsePortal(text string) (portal, error) {
	p := portal{strings.Trim(text, "[]"), "3260"}
	if address, port, err := net.SplitHostPort(text); err == nil {
		p = portal{cmp.Or(address, "NODE-ADDRESS"), port}
	}
	if _, err := strconv.ParseUint(p.port, 10, 16); err != nil || !addressForm.MatchString(p.address) {
		return p, api.Errorf(api.Invalid, "%.64q is not a portal", text).WithHint("use ADDRESS or ADDRESS:PORT")
	}
	return p, nil
}

// ConnectionGuides serves GET /v1/connection-guides. Commas separate the portals.
func (s *Service) ConnectionGuides(ctx context.Context, target, portals string) ([]api.ConnectionGuide, error) {
	t := &api.Target{Name: "TARGET"}
	if target != "" {
		all, err := s.d.Targets.Targets(ctx)
		if err != nil {
			return nil, err
		}
		if t = findTarget(all, strings.ToLower(target)); t == nil {
			return nil, api.Errorf(api.NotFound, "there is no target %.223q", target)
		}
	}
	portals = cmp.Or(portals, strings.Join(s.d.Targets.OfferedPortals(t.Nodes), ","), ":3260")
	return buildGuides(t, portals)
}

// connectionGuide holds the values that the commands contain.
type connectionGuide struct {
	target, user, mutualUser string
	portals                  []portal
	luns                     []api.LUN
}

func buildGuides(t *api.Target, portals string) ([]api.ConnectionGuide, error) {
	g := connectionGuide{target: printableOr(t.Name, "TARGET"), luns: t.LUNs}
	if t.CHAP != nil {
		g.user = printableOr(t.CHAP.User, "USER")
		g.mutualUser = printableOr(t.CHAP.MutualUser, "MUTUAL-USER")
	}
	for text := range strings.SplitSeq(portals, ",") {
		p, err := parsePortal(strings.TrimSpace(text))
		if err != nil {
			return nil, err
		}
		g.portals = append(g.portals, p)
	}
	return []api.ConnectionGuide{
		{OS: "linux", Title: "Linux", Steps: g.linux()},
		{OS: "proxmox", Title: "Proxmox VE", Steps: g.proxmox()},
		{OS: "esxi", Title: "ESXi", Steps: g.esxi()},
		{OS: "windows", Title: "Windows", Steps: g.windows()},
	}, nil
}

// printableOr replaces a text with control characters, which not every shell can quote.
func printableOr(text, placeholder string) string {
	if terminal.Escape(text) != text {
		return placeholder
	}
	return text
}

func step(text string, lines ...string) api.ConnectionStep {
	return api.ConnectionStep{Text: text, Lines: lines}
}

func (g *connectionGuide) loginText() string {
	text := "Log in on every path, now and at each boot."
	if g.target == "TARGET" {
		text += " Replace TARGET with the target's name."
	}
	if g.portals[0].address == "NODE-ADDRESS" {
		text += " Replace NODE-ADDRESS with the node's address."
	}
	if g.user != "" {
		text += " Replace SECRET with the CHAP secret."
	}
	if g.mutualUser != "" {
		text += " Replace MUTUAL-SECRET with the target's secret."
	}
	return text
}

func (g *connectionGuide) linux() []api.ConnectionStep {
	var login []string
	for _, p := range g.portals { // -o new keeps the settings of the targets that the host already uses
		login = append(login, "iscsiadm -m discovery -t sendtargets -p "+p.shellWord()+" -o new")
	}
	node := "iscsiadm -m node -T " + terminal.ShellWord(g.target)
	set := func(key, value string) {
		login = append(login, node+" -o update -n "+key+" -v "+value)
	}
	if g.user != "" {
		set("node.session.auth.authmethod", "CHAP")
		set("node.session.auth.username", terminal.ShellWord(g.user))
		set("node.session.auth.password", "'SECRET'")
	}
	if g.mutualUser != "" {
		set("node.session.auth.username_in", terminal.ShellWord(g.mutualUser))
		set("node.session.auth.password_in", "'MUTUAL-SECRET'")
	}
	set("node.startup", "automatic")
	config := "mkdir -p /etc/multipath/conf.d\ncat >/etc/multipath/conf.d/lunar.conf <<'END'\n" + multipathConfig +
		"\nEND\ntouch /etc/multipath.conf\nsystemctl restart multipathd"
	var check []string
	for _, l := range g.luns { // with Debian's find_multipaths strict, only listed disks get a device
		check = append(check, "multipath -a "+terminal.ShellWord("3"+l.NAA))
	}
	return []api.ConnectionStep{
		step("As root on each host, install open-iscsi and multipath-tools, then configure multipath.",
			strings.Split(config, "\n")...),
		step(g.loginText(), append(login, node+" --login")...),
		step("Check that each disk has a path to every portal. Use only the devices in /dev/mapper.",
			append(check, "multipath -r", "multipath -ll")...),
	}
}

func (g *connectionGuide) proxmox() []api.ConnectionStep {
	sum := sha256.Sum256([]byte(g.target))
	return append(g.linux(), step("On one Proxmox node, add the target. Then create shared LVM storage on the "+
		"multipath device. Not tested with Proxmox VE.",
		fmt.Sprintf("pvesm add iscsi lunar-%x --portal %s --target %s --content none",
			sum[:3], g.portals[0].shellWord(), terminal.ShellWord(g.target))))
}

// esxi uses static targets, because a host's own target and its group's target have separate CHAP accounts.
func (g *connectionGuide) esxi() []api.ConnectionStep {
	var login []string
	for _, p := range g.portals {
		path := " -A vmhba64 -a " + p.shellWord() + " -n " + terminal.ShellWord(g.target)
		login = append(login, "esxcli iscsi adapter discovery statictarget add"+path)
		chap := "esxcli iscsi adapter target portal auth chap set" + path + " --level=required --authname="
		if g.user != "" {
			login = append(login, chap+terminal.ShellWord(g.user)+" --direction=uni --secret='SECRET'")
		}
		if g.mutualUser != "" {
			login = append(login,
				chap+terminal.ShellWord(g.mutualUser)+" --direction=mutual --secret='MUTUAL-SECRET'")
		}
	}
	return []api.ConnectionStep{
		step("On each host, select round-robin multipath and enable the iSCSI adapter. Not tested with ESXi.",
			"esxcli storage nmp satp rule add --satp VMW_SATP_ALUA --psp VMW_PSP_RR --claim-option tpgs_on "+
				"--vendor LUNAR --model 'Virtual Disk'",
			"esxcli iscsi software set --enabled=true", "esxcli iscsi adapter list"),
		step(g.loginText()+" Replace vmhba64 with the adapter's name.",
			append(login, "esxcli storage core adapter rescan -A vmhba64")...),
		step("Check that each disk has a path to every portal.", "esxcli storage nmp device list"),
	}
}

func powerShellWord(text string) string {
	return "'" + powerShellQuote.ReplaceAllString(text, "$0$0") + "'"
}

func (g *connectionGuide) windows() []api.ConnectionStep {
	var login []string
	method, chap := "ONEWAYCHAP", ""
	if g.mutualUser != "" {
		method = "MUTUALCHAP"
		login = append(login, "Set-IscsiChapSecret -ChapSecret 'MUTUAL-SECRET'")
	}
	if g.user != "" {
		chap = " -AuthenticationType " + method + " -ChapUsername " + powerShellWord(g.user) + " -ChapSecret 'SECRET'"
	}
	for _, p := range g.portals {
		path := " -TargetPortalAddress " + powerShellWord(p.address) + " -TargetPortalPortNumber " + p.port
		login = append(login, "New-IscsiTargetPortal"+path, "Connect-IscsiTarget -NodeAddress "+
			powerShellWord(g.target)+path+" -IsPersistent $true -IsMultipathEnabled $true"+chap)
	}
	return []api.ConnectionStep{
		step("In an administrator's PowerShell, install Multipath I/O, and restart if asked. Not tested with Windows.",
			"Install-WindowsFeature Multipath-IO"),
		step("Start the initiator, and enable multipath for iSCSI.", "Set-Service MSiSCSI -StartupType Automatic",
			"Start-Service MSiSCSI", "Enable-MSDSMAutomaticClaim -BusType iSCSI"),
		step(g.loginText(), login...),
		step("Check that each disk is a multipath disk. Windows accepts 32 paths per disk.", "mpclaim -s -d"),
	}
}
