package coordinator

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// ownerAttribute, on the root folder, holds "CLUSTER EPOCH". Only root sees it.
const ownerAttribute = "trusted.lunar.owner"

// maxOwner bounds the attribute.
const maxOwner = 256

// ErrForeign means that the volume belongs to another cluster.
var ErrForeign = filesystem.NewSentinel("belongs to another cluster", unix.EPERM)

// volumeOwner is the parsed ownerAttribute. The zero value means no owner.
type volumeOwner struct {
	cluster string
	epoch   uint64 // of the last term that mounted it
}

func (o volumeOwner) String() string { return o.cluster + " " + strconv.FormatUint(o.epoch, 10) }

func parseOwner(s string) (volumeOwner, error) {
	cluster, number, ok := strings.Cut(s, " ")
	epoch, err := strconv.ParseUint(number, 10, 64)
	if !ok || cluster == "" || err != nil {
		return volumeOwner{}, fmt.Errorf("the owner of the volume, %q, is not readable: %w", s, ErrForeign)
	}
	return volumeOwner{cluster, epoch}, nil
}

func readOwner(m *filesystem.Mount, attribute string) (volumeOwner, error) {
	buf := make([]byte, maxOwner)
	n, err := unix.Fgetxattr(int(m.Root().Fd()), attribute, buf)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return volumeOwner{}, nil
	}
	if err != nil {
		return volumeOwner{}, fmt.Errorf("read the volume's owner: %w", err)
	}
	return parseOwner(string(buf[:n]))
}

// claimVolume records this cluster and epoch as the volume's owner. It returns ErrForeign if
// another cluster has not ejected the volume, and ErrStaleEpoch if the volume is newer than the
// cluster's database.
func (c *Coordinator) claimVolume() error {
	is, err := readOwner(c.fs, ownerAttribute)
	mine := volumeOwner{c.opts.Cluster, c.opts.Epoch}
	switch {
	case c.opts.TakeOver:
	case err != nil:
		return err
	case is.cluster != "" && is.cluster != mine.cluster:
		return fmt.Errorf("volume on %s: %w, %s: eject it there, or take it over by force", c.dev.Path, ErrForeign, is.cluster)
	case is.cluster != "" && is.epoch >= mine.epoch:
		return fmt.Errorf("volume on %s: it was mounted in epoch %d, and this is epoch %d: the cluster's database was put back to an older state: %w",
			c.dev.Path, is.epoch, mine.epoch, ErrStaleEpoch)
	}
	if err := c.claimInheritance(is); err != nil {
		return err
	}
	if mine.cluster == "" {
		return c.Disown()
	}
	if err := unix.Fsetxattr(int(c.fs.Root().Fd()), ownerAttribute, []byte(mine.String()), 0); err != nil {
		return fmt.Errorf("note whose the volume is: %w", err)
	}
	return c.fs.Root().Sync()
}

// Disown removes the volume's owner, as part of ejecting it.
func (c *Coordinator) Disown() error {
	err := unix.Fremovexattr(int(c.fs.Root().Fd()), ownerAttribute)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("note that the volume is nobody's: %w", err)
	}
	return c.fs.Root().Sync()
}
