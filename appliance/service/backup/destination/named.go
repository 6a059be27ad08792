package destination

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// Connector gives access to the destinations that are written as dest:NAME.
type Connector interface {
	Connect(ctx context.Context, name string) (*Connection, error)
	// Passphrase is empty for a destination that has no passphrase or does not exist. It contacts no server.
	Passphrase(ctx context.Context, name string) (Passphrase, error)
}

// Connection is one use of a named destination: a mounted share, or a remote of rclone.
type Connection struct {
	Type   string // such as api.DestinationNFS
	Folder string // the share's mount point
	// HoldLock and DropLock stand for the functions of package shares. An NFS share needs both.
	HoldLock, DropLock func(*os.File)

	Remote   string
	Env      []string                       // all of rclone's settings
	Diagnose func(output string) *api.Error // finds a known cause in rclone's output, or returns nil

	Close func()
}

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// CheckName refuses a malformed name of a destination.
func CheckName(name string) error {
	if validName.MatchString(name) {
		return nil
	}
	return api.Errorf(api.Invalid, "%.80q is not a valid name for a destination", name).
		WithHint("use 1 to 63 letters, digits, '.', '_' and '-', starting with a letter or digit")
}

// IsNamed reports whether a location has the form dest:NAME.
func IsNamed(location string) bool { return strings.HasPrefix(location, api.DestinationPrefix) }

func (o Options) prefixed(cause *api.Error) error {
	return cause.Reworded("destination %s: %s", o.Location, cause.Message)
}

// openNamed returns a Store without encryption, which closes its connection when it is closed.
func openNamed(ctx context.Context, o Options) (Store, error) {
	c, err := o.Named.Connect(ctx, strings.TrimPrefix(o.Location, api.DestinationPrefix))
	if cause, ok := errors.AsType[*api.Error](err); ok {
		err = o.prefixed(cause)
	}
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	if c.Folder != "" {
		return openShare(ctx, o, c)
	}
	if err := cmp.Or(checkInstalled("rclone"), os.MkdirAll(o.Home, 0o700)); err != nil {
		c.Close()
		return nil, err
	}
	// The node's rclone.conf and backup.env do not apply, since they could add credentials or change the endpoint.
	env := []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + o.Home, "RCLONE_CONFIG=" + os.DevNull, ignoreETags, s3UploadCutoff,
	}
	program := &helperProgram{name: "rclone", env: append(env, c.Env...), options: o, named: c}
	return &rcloneStore{program: program, remote: c.Remote, renames: new(false)}, nil
}

// openShare opens a mounted share.
//
// It checks the file system of the descriptor through which all later calls go. So no file can land on the node's own
// disk, whenever the mount disappears.
//
// Files are written with O_DIRECT. Each program that lunard starts inherits its descriptors and closes them, and
// closing a file on a share waits for its dirty pages. With buffered writes, a server that hangs would therefore keep
// lunard from starting any program.
func openShare(ctx context.Context, o Options, c *Connection) (Store, error) {
	s := &folderStore{
		path: c.Folder, label: o.Location, timeout: o.Timeout, files: map[*os.File]bool{},
		remote: true, smb: c.Type == api.DestinationSMB, share: c, writeFlags: unix.O_DIRECT,
	}
	err := s.do(ctx, func() (err error) {
		if s.root, err = os.OpenRoot(s.path); err != nil {
			return err
		}
		return checkIsShare(s.root)
	})
	if err != nil {
		s.Close() //nolint:contextcheck // it has its own timeout, and must run after ctx has ended
		return nil, err
	}
	return s, nil
}

func checkIsShare(root *os.Root) error {
	f, err := root.Open(".")
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	var stat unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &stat); err != nil {
		return err
	}
	switch uint32(stat.Type) {
	case unix.NFS_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC:
		return nil
	}
	return errors.New("the share is not mounted in lunard's mount namespace")
}

// explainShare names the cause of a failed system call on a share.
func (s *folderStore) explainShare(err error) error {
	switch denied := errors.Is(err, fs.ErrPermission); {
	case errors.Is(err, errFolderLocked):
		return shareLockedError{api.Errorf(api.Busy, "another backup of this volume is writing to %s", s.label).
			WithHint("if no node runs a backup, the server has kept a stale lock: delete .lock in the volume's folder")}
	case errors.Is(err, unix.EROFS):
		return api.Errorf(api.Refused, "destination %s is read-only", s.label).WithHint("allow writing on the server")
	case denied && s.smb:
		return api.Errorf(api.Refused, "destination %s: permission denied by the SMB server", s.label).
			WithHint("give the user read and write access to the share and its files")
	case denied:
		return api.Errorf(api.Refused, "destination %s: permission denied by the NFS server, "+
			"which probably maps root to another user (root squash)", s.label).
			WithHint("make that user the owner of the folder and its files, or export it with no_root_squash")
	}
	return accessError{
		api.Errorf(api.Unavailable, "destination %s: %v", s.label, err).WithHint("%s", testHint(s.label)),
	}
}

func testHint(location string) string {
	return "check its server, then run `lunarctl backup destination test " +
		strings.TrimPrefix(location, api.DestinationPrefix) + "`"
}

// TryNamed runs Exercise on a named destination.
func TryNamed(ctx context.Context, o Options) error {
	s, err := openNamed(ctx, o)
	if err != nil {
		return err
	}
	defer s.Close()
	return Exercise(ctx, s, true)
}
