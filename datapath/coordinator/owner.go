package coordinator

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// ownerAttribute, on the root folder, holds "CLUSTER EPOCH". Only root sees it.
//
// While the volume has chains, their token follows as a third word. Release 0.7 would overwrite images without saving
// anything, but cannot parse that and refuses the volume. If it is forced to mount it, it drops the token, and the
// snapshots are unverified from then on. The fourth word is the generation, which release 0.8 ignores and drops.
const ownerAttribute = "trusted.lunar.owner"

// tokenAdvice follows the token, since release 0.7 prints the attribute when it refuses the volume.
const tokenAdvice = " (has copy-before-write snapshots: do not force it; upgrade, and run lunarctl snapshot convert)"

// noCluster stands for the cluster of a volume that has a token but no owner.
const noCluster = "-"

// maxOwner bounds the attribute.
const maxOwner = 256

// ErrForeign means that the volume belongs to another cluster or standalone node.
var ErrForeign = filesystem.NewSentinel("belongs to another cluster or node", unix.EPERM)

// volumeOwner is the parsed ownerAttribute. The zero value means no owner.
type volumeOwner struct {
	cluster string
	epoch   uint64 // of the last term that mounted it
	token   string

	generation string // of the chains' status; see chain.Store.SetToken
}

func (o volumeOwner) String() string {
	if o.token == "" {
		return o.cluster + " " + strconv.FormatUint(o.epoch, 10)
	}
	return fmt.Sprintf("%s %d %s %s", cmp.Or(o.cluster, noCluster), o.epoch, o.token, o.generation) + tokenAdvice
}

// knownEpoch returns the epoch of the last term, or 0 if no cluster has recorded it.
func (o volumeOwner) knownEpoch() uint64 {
	if o.cluster == "" {
		return 0
	}
	return o.epoch
}

var tokenPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)

func newToken() string { return fmt.Sprintf("%016x", rand.Uint64()) }

func parseOwner(s string) (volumeOwner, error) {
	cluster, number, ok := strings.Cut(s, " ")
	number, token, hasToken := strings.Cut(number, " ")
	token, generation, _ := strings.Cut(token, " ")
	if generation, _, _ = strings.Cut(generation, " "); !tokenPattern.MatchString(generation) {
		generation = ""
	}
	epoch, err := strconv.ParseUint(number, 10, 64)
	if !ok || cluster == "" || err != nil || hasToken && !tokenPattern.MatchString(token) {
		return volumeOwner{}, fmt.Errorf("the owner of the volume, %q, is not readable: %w", s, ErrForeign)
	}
	if hasToken && cluster == noCluster {
		cluster = ""
	}
	return volumeOwner{cluster, epoch, token, generation}, nil
}

func readOwner(m *filesystem.Mount, attribute string) (volumeOwner, error) {
	buf := make([]byte, maxOwner)
	n, err := filesystem.GetXattr(m.Root(), attribute, buf)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return volumeOwner{}, nil
	}
	if err != nil {
		return volumeOwner{}, fmt.Errorf("read the volume's owner: %w", err)
	}
	return parseOwner(string(buf[:n]))
}

// checkOwner takes the result of readOwner. It returns ErrForeign if another cluster has not ejected the volume, and
// ErrStaleEpoch if the volume is newer than the cluster's database.
func (c *Coordinator) checkOwner(is volumeOwner, readErr error) error {
	switch {
	case c.opts.TakeOver:
	case readErr != nil:
		return readErr
	case is.cluster != "" && is.cluster != c.opts.Cluster:
		return fmt.Errorf("volume on %s: %w (cluster %s)", c.dev.Path, ErrForeign, is.cluster)
	case is.cluster != "" && is.epoch >= c.opts.Epoch:
		return fmt.Errorf("volume on %s: it was mounted in epoch %d, and this is epoch %d: the cluster's "+
			"database was restored to an older state: %w",
			c.dev.Path, is.epoch, c.opts.Epoch, ErrStaleEpoch)
	}
	return nil
}

// claimVolume records this cluster and epoch as the volume's owner. distrust replaces the token, which leaves all
// copy-before-write snapshots unverified.
func (c *Coordinator) claimVolume(previous volumeOwner, distrust bool) error {
	if err := c.claimInheritance(previous); err != nil {
		return err
	}
	mine := volumeOwner{cluster: c.opts.Cluster, epoch: c.opts.Epoch}
	switch {
	case c.vol.Chains.Empty():
	case previous.token == "" || distrust:
		mine.token = newToken()
	default:
		mine.token = previous.token
		mine.generation = previous.generation
	}
	if err := c.writeOwner(mine); err != nil || mine.cluster == "" || previous.cluster == mine.cluster {
		return err
	}
	return c.removeNodeMark() // only now, so that a crash leaves an owner
}

// writeOwner durably replaces the owner. The caller holds ownerMu, or opens the volume.
func (c *Coordinator) writeOwner(o volumeOwner) (err error) {
	root := c.fs.Root()
	if o.token != "" && o.generation == "" {
		o.generation = newToken()
	}
	if o.cluster == "" && o.token == "" {
		err = filesystem.RemoveXattr(root, ownerAttribute)
		if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
			c.vol.Chains.SetToken("", "")
			return nil
		}
	} else {
		err = unix.Fsetxattr(int(root.Fd()), ownerAttribute, []byte(o.String()), 0)
	}
	if err != nil {
		return fmt.Errorf("record the volume's owner: %w", err)
	}
	c.vol.Chains.SetToken(o.token, o.generation)
	return root.Sync()
}

// changeToken keeps the owner, and gives it another token or none. The caller holds NamesMu, and there is no chain.
func (c *Coordinator) changeToken(token string) error {
	c.ownerMu.Lock()
	defer c.ownerMu.Unlock()
	o, err := readOwner(c.fs, ownerAttribute)
	if err != nil {
		return err
	}
	o.token = token
	o.generation = ""
	return c.writeOwner(o)
}

// Disown removes the volume's owner, as part of ejecting it. Snapshots that were not converted stay valid for this release.
func (c *Coordinator) Disown() error {
	_, _ = c.shrinkReserve(c.reserve.size.Load(), 0) // nothing else could use that space; it only wastes room
	idle := c.vol.NamesMu.TryLock()                  // else a snapshot may be about to make the first chain
	if idle {
		defer c.vol.NamesMu.Unlock()
	}
	c.ownerMu.Lock()
	defer c.ownerMu.Unlock()
	if err := c.removeNodeMark(); err != nil {
		return err
	}
	if idle && c.vol.Chains.Empty() {
		return c.writeOwner(volumeOwner{})
	}
	return c.writeOwner(volumeOwner{token: c.vol.Chains.Token(), generation: c.vol.Chains.Generation()})
}
