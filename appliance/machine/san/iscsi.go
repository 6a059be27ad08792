package san

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"lunar/appliance/api"
)

// A session is marked by the name of its open-iscsi iface, which the kernel keeps. The iface also gives the session a
// node record apart from the host's records. Its file exists only during a login or logout, because the discoveries of
// other programs would bind to it.
const ifacePrefix = "lunar-san."

// iscsiDatabases are the folders in which distributions keep ifaces and node records.
var iscsiDatabases = []string{"/etc/iscsi", "/var/lib/iscsi"}

// Exit statuses of iscsiadm(8).
const (
	exitSessionExists = 15
	exitNothingFound  = 21
	exitLoginRefused  = 24
)

type iscsiDriver struct{ m *Machine }

// ifaceName differs for each session, so that it identifies one node record.
func ifaceName(owner, portal, target string) string {
	return fmt.Sprintf("%s%s.%.6x", ifacePrefix, owner, sha256.Sum256([]byte(portal+" "+target)))
}

func (d iscsiDriver) sessions() (all []session) {
	hasBoot := len(d.m.bootPortals()) > 0
	for _, dir := range glob(d.m.path("/sys/class/iscsi_session/session*")) {
		conn := d.m.path("/sys/class/iscsi_connection/connection" + sessionID(dir) + ":0")
		s := session{
			protocol: api.SANISCSI, dir: dir, target: attribute(dir + "/targetname"),
			portal: net.JoinHostPort(attribute(conn+"/persistent_address"), attribute(conn+"/persistent_port")),
			up:     attribute(dir+"/state") == "LOGGED_IN",
			chap: api.SANCredentials{
				User: attribute(dir + "/username"), Secret: attribute(dir + "/password"),
				MutualUser: attribute(dir + "/username_in"), MutualSecret: attribute(dir + "/password_in"),
			},
		}
		if mark, ok := strings.CutPrefix(attribute(dir+"/ifacename"), ifacePrefix); ok {
			s.owner, _, _ = strings.Cut(mark, ".")
		} else if hasBoot {
			s.owner = bootName
		}
		if s.target != "" { // otherwise its first login is in progress
			all = append(all, s)
		}
	}
	return all
}

func sessionID(dir string) string { return strings.TrimPrefix(filepath.Base(dir), "session") }

func (d iscsiDriver) logIn(ctx context.Context, c Connection, e endpoint) (err error) {
	host, port, _ := net.SplitHostPort(e.portal)
	if len(d.files("nodes/"+e.target+"/"+host+","+port)) > 0 { // iscsiadm would delete a record of this older form
		return fmt.Errorf("the host has its own node record for target %s", e.target)
	}
	iface := ifaceName(c.Name, e.portal, e.target)
	node := func(action string) error {
		_, err := run(ctx, "iscsiadm", "-m", "node", "-T", e.target, "-p", e.portal+","+e.route, "-I", iface, action)
		return err
	}
	if err := d.removeRecords(iface); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, d.removeRecords(iface))
		}
		err = errors.Join(err, d.removeIfaces())
	}()
	if err := d.createIface(iface); err != nil {
		return err
	}
	if err := node("--op=new"); err != nil {
		return err
	}
	if err := d.completeRecord(iface, c.CHAP); err != nil {
		return err
	}
	return node("--login")
}

// ownSettings matches the lines of a node record that must not come from the host's iscsid.conf.
var ownSettings = regexp.MustCompile(`(?m)^node\.(startup|conn\[0\]\.startup|session\.(initial_login_retry_max|` +
	`nr_sessions|scan|auth\.(authmethod|username|password)\w*)) .*\n`)

// completeRecord edits the file, because iscsiadm takes secrets only as arguments, which all users can read.
func (d iscsiDriver) completeRecord(iface string, c api.SANCredentials) error {
	records := d.files("nodes/*/*/" + iface)
	if len(records) == 0 {
		return fmt.Errorf("open-iscsi's records were not found in any of %v", iscsiDatabases)
	}
	text, err := os.ReadFile(records[0])
	if err != nil {
		return err
	}
	text = append(ownSettings.ReplaceAll(text, nil),
		"node.startup = manual\nnode.session.initial_login_retry_max = 1\nnode.session.scan = auto\n"...)
	const auth = "node.session.auth."
	if c.User != "" {
		text = fmt.Appendf(text, "%[1]sauthmethod = CHAP\n%[1]susername = %[2]s\n%[1]spassword = %[3]s\n",
			auth, c.User, c.Secret)
	}
	if c.MutualUser != "" {
		text = fmt.Appendf(text, "%[1]susername_in = %[2]s\n%[1]spassword_in = %[3]s\n",
			auth, c.MutualUser, c.MutualSecret)
	}
	if err := os.Chmod(records[0], 0o600); err != nil {
		return err
	}
	return os.WriteFile(records[0], text, 0o600)
}

func (d iscsiDriver) logOut(ctx context.Context, s session) (err error) {
	iface := ifaceName(s.owner, s.portal, s.target)
	defer func() { err = errors.Join(err, d.removeIfaces()) }()
	if err := d.createIface(iface); err != nil {
		return err
	}
	if _, err := run(ctx, "iscsiadm", "-m", "session", "-r", sessionID(s.dir), "--logout"); err != nil {
		return err
	}
	return d.removeRecords(iface)
}

// createIface writes the file into each possible database, because iscsiadm refuses to create an iface with a session.
func (d iscsiDriver) createIface(name string) error {
	text := []byte("iface.iscsi_ifacename = " + name + "\niface.transport_name = tcp\n")
	for _, database := range iscsiDatabases {
		folder := d.m.path(database + "/ifaces")
		if err := os.MkdirAll(folder, 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(folder, name), text, 0o600); err != nil {
			return err
		}
	}
	return nil
}

func (d iscsiDriver) files(pattern string) (found []string) {
	for _, folder := range iscsiDatabases {
		found = append(found, glob(d.m.path(folder+"/"+pattern))...)
	}
	return found
}

// removeRecords removes the node records of the ifaces that match a pattern, with their links and empty folders.
func (d iscsiDriver) removeRecords(iface string) (err error) {
	for _, link := range d.files("static/*," + iface) {
		err = errors.Join(err, os.RemoveAll(link))
	}
	for _, record := range d.files("nodes/*/*/" + iface) {
		err = errors.Join(err, os.RemoveAll(record))
		_ = os.Remove(filepath.Dir(record))
		_ = os.Remove(filepath.Dir(filepath.Dir(record)))
	}
	return err
}

func (d iscsiDriver) removeIfaces() (err error) {
	for _, iface := range d.files("ifaces/" + ifacePrefix + "*") {
		err = errors.Join(err, os.RemoveAll(iface))
	}
	return err
}
