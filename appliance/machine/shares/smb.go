package shares

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

func (s Share) smbSource() string { return "//" + s.Host + "/" + s.Path }

// pinnedSMBSource names the server by address. The kernel would resolve a host name again when it reconnects.
func (s Share) pinnedSMBSource() string { return "//" + s.Address.Addr().String() + "/" + s.Path }

func (s Share) checkSMB() error {
	return cmp.Or(CheckPath("share", s.Path), CheckText("share's address", s.smbSource()),
		CheckText("user name", s.User), CheckText("password", s.Password))
}

// mountSMB encrypts the traffic, unless the server has not negotiated encryption and the share permits that.
func mountSMB(s Share, at string) error {
	config, err := s.connectSMB("seal")
	if errors.Is(err, unix.EOPNOTSUPP) && !s.RequireEncryption {
		config, err = s.connectSMB()
	}
	if err != nil {
		return s.explainSMB(err)
	}
	defer func() { _ = unix.Close(config) }()
	const restrictions = unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOEXEC
	mount, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, restrictions)
	if err != nil {
		return s.explainSMB(err)
	}
	defer func() { _ = unix.Close(mount) }()
	return unix.MoveMount(mount, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

// connectSMB returns the descriptor of a file system context that is ready to be mounted.
func (s Share) connectSMB(flags ...string) (int, error) {
	config, err := unix.Fsopen("cifs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	if err := s.configureSMB(config, flags); err != nil {
		_ = unix.Close(config)
		return -1, err
	}
	return config, nil
}

// configureSMB passes each setting to the kernel separately. So no value needs quoting, and no program sees the
// password.
func (s Share) configureSMB(config int, flags []string) error {
	values := map[string]string{
		"source": s.pinnedSMBSource(), "ip": s.Address.Addr().String(), "port": fmt.Sprint(s.Address.Port()),
		"username": s.User, "password": s.Password, "iocharset": "utf8",
		"echo_interval": "15", // requests fail when the server has been silent for three intervals
	}
	if domain, user, found := strings.Cut(s.User, `\`); found {
		values["domain"], values["username"] = domain, user
	}
	for name, value := range values {
		if err := unix.FsconfigSetString(config, name, value); err != nil {
			return fmt.Errorf("option %s: %w", name, err)
		}
	}
	// nodfs keeps the server from referring the node, with the credentials, to another address.
	for _, name := range append(flags, "soft", "nosharesock", "nodfs") {
		if err := unix.FsconfigSetFlag(config, name); err != nil {
			return fmt.Errorf("option %s: %w", name, err)
		}
	}
	return unix.FsconfigCreate(config)
}

const byAddressHint = "the server must also offer the share under its IP address, without DFS"

func (s Share) explainSMB(err error) error {
	switch errno, _ := errors.AsType[unix.Errno](err); errno {
	case unix.ENODEV:
		return missingModule("cifs")
	case unix.ELIBACC:
		return missingModule("nls_utf8")
	case unix.EACCES:
		return api.Errorf(api.Refused, "SMB server %s refuses user %s: the user name or password is wrong, "+
			"or the user has no access to the share", s.Host, s.User).WithHint(byAddressHint)
	case unix.EKEYEXPIRED, unix.EKEYREVOKED:
		return api.Errorf(api.Refused, "the account %s on SMB server %s is expired or disabled", s.User, s.Host)
	case unix.EOPNOTSUPP:
		if s.RequireEncryption {
			return api.Errorf(api.Refused, "SMB server %s does not offer SMB 3 encryption", s.Host).
				WithHint("enable it on the server, set a passphrase (--passphrase-file), " +
					"or allow unencrypted backups (--unencrypted)")
		}
	case unix.ENOENT, unix.ENXIO:
		return api.Errorf(api.Unavailable, "SMB server %s has no share or folder %s", s.Host, s.Path).
			WithHint(byAddressHint)
	}
	return api.Errorf(api.Unavailable, "cannot mount %s: %v", s.smbSource(), err).
		WithHint("the server must support SMB 2.1 or later; the node's kernel log has details")
}
