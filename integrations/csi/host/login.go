package host

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// open-iscsi takes an initiator name other than the machine's only from an iface, which it copies
// into a new node record. The iface must not stay: while one exists, the discoveries of all programs
// on the machine use it instead of the default. `iscsiadm -m iface -o delete` would delete the node
// record too, so its file is removed.

// databaseFolders are the places where distributions keep ifaces and node records.
var databaseFolders = []string{"/etc/iscsi", "/var/lib/iscsi"}

// MutualCHAP holds the credentials of both directions. Each is one word.
type MutualCHAP struct{ User, Secret, TargetUser, TargetSecret string }

// ifaceName differs between portals, because iscsiadm refuses to create an iface that has a session.
func (l *LUN) ifaceName(portal string) string {
	return fmt.Sprintf("lunar-csi-%.12x", sha256.Sum256([]byte(l.Initiator+" "+portal)))
}

// nodeCommand returns the arguments of iscsiadm for the records of the LUN's target.
func (l *LUN) nodeCommand(args ...string) []string {
	return slices.Concat([]string{"-m", "node", "-T", l.Target}, args)
}

// login logs in at a portal that has no session.
func (in *Initiator) login(ctx context.Context, l *LUN, portal string) (err error) {
	var chap MutualCHAP
	if l.CHAPUser != "" {
		if chap, err = in.Credentials(l); err != nil {
			return err
		}
	}
	err = in.database.with(ctx, func(ctx context.Context) error {
		if err := in.makeRecord(ctx, l, portal); err != nil {
			return err
		}
		if l.CHAPUser != "" {
			if err := in.addSecrets(l, chap); err != nil {
				return err
			}
		}
		return in.iscsiadmInTurn(ctx, l.nodeCommand("-p", portal, "--login"), exitSessionExists)
	})
	if exitStatus(err) == exitAuthFailed {
		return fmt.Errorf("%s asks for other CHAP credentials, or has just detached this node: %w", portal, err)
	}
	return err
}

func (in *Initiator) makeRecord(ctx context.Context, l *LUN, portal string) error {
	iface := []string{"-m", "iface", "-I", l.ifaceName(portal)}
	err := in.runSteps(ctx,
		slices.Concat(iface, []string{"-o", "new"}),
		slices.Concat(iface, []string{"-o", "update", "-n", "iface.initiatorname", "-v", l.Initiator}),
		l.nodeCommand("-p", portal, "-I", l.ifaceName(portal), "-o", "new"))
	if err = errors.Join(err, in.removeIfaces(l)); err != nil {
		return err
	}
	update := l.nodeCommand("-p", portal, "-o", "update", "-n", "node.startup", "-v", "manual",
		"-n", "node.session.auth.authmethod", "-v", "None", "-n", "node.session.initial_login_retry_max", "-v", "1")
	if !l.Multipath { // without a map, it is the session that must keep I/O waiting
		update = append(update, "-n", "node.session.timeo.replacement_timeout", "-v", "-1")
	}
	return in.runSteps(ctx, update)
}

// runSteps runs commands of iscsiadm until one fails. It is the caller's turn at the database.
func (in *Initiator) runSteps(ctx context.Context, commands ...[]string) error {
	for _, args := range commands {
		if err := in.iscsiadmInTurn(ctx, args, exitSessionExists); err != nil {
			return err
		}
	}
	return nil
}

// addSecrets appends the credentials to the target's node records, where the last line for a setting
// counts. iscsiadm takes them only as arguments, which every user of the machine can read.
func (in *Initiator) addSecrets(l *LUN, c MutualCHAP) error {
	lines := fmt.Appendf(nil, "%[1]sauthmethod = CHAP\n%[1]susername = %[2]s\n%[1]spassword = %[3]s\n"+
		"%[1]susername_in = %[4]s\n%[1]spassword_in = %[5]s\n",
		"node.session.auth.", c.User, c.Secret, c.TargetUser, c.TargetSecret)
	var records []string
	for _, folder := range in.resolveAll(databaseFolders, "nodes/"+l.Target) {
		records = slices.Concat(records, glob(folder+"/*"), glob(folder+"/*/*")) // a portal is a file or a folder
	}
	records = slices.DeleteFunc(records, func(path string) bool {
		info, err := os.Lstat(path)
		return err != nil || !info.Mode().IsRegular()
	})
	if len(records) == 0 {
		return fmt.Errorf("CHAP needs open-iscsi's records in one of %v", databaseFolders)
	}
	for _, path := range records {
		if err := appendPrivate(path, lines); err != nil {
			return err
		}
	}
	return nil
}

// appendPrivate makes a file end with lines, and readable only by its owner.
func appendPrivate(path string, lines []byte) error {
	if data, err := os.ReadFile(path); err != nil || bytes.HasSuffix(data, lines) {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	if err = f.Chmod(0o600); err == nil {
		_, err = f.Write(lines)
	}
	return errors.Join(err, f.Close())
}

// removeIfaces removes the LUN's ifaces. It is the caller's turn at the database.
func (in *Initiator) removeIfaces(l *LUN) error {
	for _, folder := range in.resolveAll(databaseFolders, "ifaces") {
		for _, portal := range l.Portals {
			err := os.Remove(filepath.Join(folder, l.ifaceName(portal)))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}
