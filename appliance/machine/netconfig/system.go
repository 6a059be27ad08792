package netconfig

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"lunar/appliance/internal/program"
	"lunar/internal/clock"
	"lunar/internal/durable"
)

// fileSystem and system are all that a Manager touches. The simulation replaces them.
type fileSystem interface {
	read(path string) ([]byte, error)
	write(path string, text []byte) error // atomic and durable
	remove(path string) error
	glob(pattern string) []string
	lock(dir string) (unlock func(), err error)
}

type system interface {
	uptime() time.Duration
	links() (linkSet, error)
	addressUsers() (map[string][]string, error) // the kinds of storage traffic of each local address
	deleteLink(ctx context.Context, l link) error
	leaveBond(l link) error
	setMTU(l link, mtu int) error
	checkNetworkd(ctx context.Context) error
	reload(ctx context.Context, service string) error
}

type localFiles struct{}

func isMissing(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) }

func (localFiles) read(path string) ([]byte, error) { return os.ReadFile(path) }
func (localFiles) remove(path string) error         { return os.Remove(path) }

func (localFiles) glob(pattern string) []string {
	paths, _ := filepath.Glob(pattern) // fails only for an invalid pattern
	return paths
}

func (localFiles) write(path string, text []byte) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := durable.SyncFolder(filepath.Dir(dir)); err != nil {
		return err
	}
	return durable.ReplaceFile(path, text, 0o644)
}

func (localFiles) lock(dir string) (unlock func(), err error) {
	file, err := os.OpenFile(filepath.Join(dir, "network.lock"), os.O_CREATE|os.O_RDWR, durable.Private)
	if isMissing(err) {
		return nil, errNotConfigured
	}
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return func() { _ = file.Close() }, nil
}

const (
	commandTimeout = 30 * time.Second
	deleteTimeout  = 10 * time.Second // for networkd to notice a deleted link
	deletePoll     = 20 * time.Millisecond
)

type localSystem struct{}

func (localSystem) uptime() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) // fails only for an unknown clock
	return time.Duration(now.Nano())
}

func (l link) handle() netlink.Link {
	return &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: l.index}}
}

// deleteLink waits until networkd has forgotten the link. An earlier reload would not create the link's successor.
func (localSystem) deleteLink(ctx context.Context, l link) error {
	if err := netlink.LinkDel(l.handle()); err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("delete %s: %w", l.Name, err)
	}
	ctx, cancel := context.WithTimeout(ctx, deleteTimeout)
	defer cancel()
	for networkdState(l.index) != "" {
		if err := clock.Sleep(ctx, deletePoll); err != nil {
			return fmt.Errorf("systemd-networkd has not noticed the deletion of %s: %w", l.Name, err)
		}
	}
	return nil
}

func (localSystem) leaveBond(l link) error {
	if err := netlink.LinkSetNoMaster(l.handle()); err != nil {
		return fmt.Errorf("remove %s from %s: %w", l.Name, l.MemberOf, err)
	}
	return nil
}

func (localSystem) setMTU(l link, mtu int) error {
	if err := netlink.LinkSetMTU(l.handle(), mtu); err != nil {
		return fmt.Errorf("%s does not accept the MTU %d: %w", l.Name, mtu, err)
	}
	return nil
}

func (localSystem) checkNetworkd(ctx context.Context) error {
	return run(ctx, "systemctl", "is-active", networkd)
}

func (localSystem) reload(ctx context.Context, service string) error {
	if service == networkd {
		return run(ctx, "networkctl", "reload")
	}
	_ = run(ctx, "systemctl", "reset-failed", service) // quick changes must not reach the unit's start limit
	err := run(ctx, "systemctl", "--no-block", "restart", service)
	const exitNotInstalled = 5
	if program.ExitStatus(err) == exitNotInstalled {
		return fmt.Errorf("%s is %w", service, errNotInstalled)
	}
	return err
}

var errNotInstalled = errors.New("not installed")

func run(ctx context.Context, argv ...string) error {
	runner := program.Runner{Timeout: commandTimeout, MaxMessage: 300}
	if err := runner.Run(ctx, argv[0], argv[1:]...); err != nil {
		return fmt.Errorf("%s: %w", strings.Join(argv, " "), err)
	}
	return nil
}
