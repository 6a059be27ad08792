package owner

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
)

// ownerAttribute, on the root folder, holds "CLUSTER EPOCH". Only root sees it.
//
// While the volume has chains, their token follows as a third word. Release 0.7 would overwrite images without saving
// anything, but cannot parse that and refuses the volume. If it is forced to mount it, it drops the token, and the
// snapshots are unverified from then on. The fourth word is the generation, which release 0.8 ignores and drops.
//
// While other nodes may hold read delegations, the epoch ends with the delegationMark.
const ownerAttribute = "trusted.lunar.owner"

// tokenAdvice follows the token, since release 0.7 prints the attribute when it refuses the volume.
const tokenAdvice = " (has copy-before-write snapshots: do not force it; upgrade, and run lunarctl snapshot convert)"

// delegationMark is part of the epoch, because release 0.8 must refuse the volume, and would ignore a further word.
// That release prints the attribute then.
const delegationMark = "+read-cache-needs-0.9"

// noCluster stands for the cluster of a volume that has a token or the delegationMark, but no owner.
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
	delegated  bool   // it has the delegationMark
}

func (o volumeOwner) String() string {
	s := cmp.Or(o.cluster, noCluster) + " " + strconv.FormatUint(o.epoch, 10)
	if o.delegated {
		s += delegationMark
	}
	if o.token == "" {
		return s
	}
	return s + " " + o.token + " " + o.generation + tokenAdvice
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
	number, delegated := strings.CutSuffix(number, delegationMark)
	epoch, err := strconv.ParseUint(number, 10, 64)
	if !ok || cluster == "" || err != nil || hasToken && !tokenPattern.MatchString(token) {
		return volumeOwner{}, fmt.Errorf("the owner of the volume, %q, is not readable: %w", s, ErrForeign)
	}
	if (hasToken || delegated) && cluster == noCluster {
		cluster = ""
	}
	return volumeOwner{cluster, epoch, token, generation, delegated}, nil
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

// Options configure a Claim. The coordinator's Options embed them, and Open is that of the coordinator.
type Options struct {
	// Cluster becomes the volume's owner; "" means none. Unless TakeOver is set, Open refuses a
	// volume of another cluster (ErrForeign) and one that was mounted in this or a later epoch
	// (ErrStaleEpoch). TakeOver leaves unfinished snapshots unverified, since anybody may have changed their images.
	Cluster  string
	TakeOver bool
	// Node becomes the owner if there is no Cluster. Unless TakeOver is set, Open refuses the volume of another node
	// (ErrForeign). With the zero value, Open ignores the marks of nodes.
	Node NodeMark
	// FormerNodeID, if set, is an earlier ID of Node. Open replaces a mark that has it.
	FormerNodeID string
	// ChangedUnmounted only leaves unfinished snapshots unverified, for a volume that was repaired or has been out of
	// the cluster.
	ChangedUnmounted bool
	// Repaired means that a repair has changed the file system since the last mount, even if its markers do not show
	// that. Open then validates the copy-before-write snapshots.
	Repaired bool
	// CleanLog is filesystem.Findings.CleanLog of a repair that has just ended. It must not be stored: any other mount
	// or repair makes it wrong.
	CleanLog string
}

// Claim is one term's ownership of a volume.
type Claim struct {
	vol  *mounted.Volume
	fs   *filesystem.Mount
	term *term.Term
	maps *extentmap.Reader
	opts Options

	// Set while the volume is opened.
	history      mountHistory
	disinherited bool // the unfinished snapshots of earlier terms become unverified
	chainsBegun  bool // the record of the last clean end is withdrawn
	noHeir       bool // the successor will distrust the unfinished snapshots of this term

	repairFollows atomic.Bool // after PrepareForRepair
	mu            sync.Mutex  // held while the owner attribute is changed; taken after NamesMu
	delegated     bool        // the attribute may have the delegationMark; guarded by mu
}

// New returns a Claim of a volume that has just been mounted. OpenChains makes it.
func New(vol *mounted.Volume, maps *extentmap.Reader, o Options) *Claim {
	return &Claim{vol: vol, fs: vol.FS, term: vol.Term, maps: maps, opts: o}
}

// checkOwner takes the result of readOwner. It returns ErrForeign if another cluster has not ejected the volume, and
// ErrStaleEpoch if the volume is newer than the cluster's database.
func (cl *Claim) checkOwner(is volumeOwner, readErr error) error {
	switch {
	case cl.opts.TakeOver:
	case readErr != nil:
		return readErr
	case is.cluster != "" && is.cluster != cl.opts.Cluster:
		return fmt.Errorf("volume on %s: %w (cluster %s)", cl.vol.Dev.Path, ErrForeign, is.cluster)
	case is.cluster != "" && is.epoch >= cl.term.Epoch():
		return fmt.Errorf("volume on %s: it was mounted in epoch %d, and this is epoch %d: the cluster's "+
			"database was restored to an older state: %w",
			cl.vol.Dev.Path, is.epoch, cl.term.Epoch(), term.ErrStaleEpoch)
	}
	return nil
}

// claimVolume records this cluster and epoch as the volume's owner. distrust replaces the token, which leaves all
// copy-before-write snapshots unverified.
func (cl *Claim) claimVolume(previous volumeOwner, distrust bool) error {
	if err := cl.claimInheritance(previous); err != nil {
		return err
	}
	if cl.delegated = previous.delegated; cl.delegated {
		cl.term.InheritDelegations()
	}
	mine := volumeOwner{cluster: cl.opts.Cluster, epoch: cl.term.Epoch()}
	switch {
	case cl.vol.Chains.Empty():
	case previous.token == "" || distrust:
		mine.token = newToken()
	default:
		mine.token = previous.token
		mine.generation = previous.generation
	}
	if err := cl.writeOwner(mine); err != nil || mine.cluster == "" || previous.cluster == mine.cluster {
		return err
	}
	return cl.removeNodeMark() // only now, so that a crash leaves an owner
}

// writeOwner durably replaces the owner, and keeps the delegationMark. The caller holds mu, or opens the volume.
func (cl *Claim) writeOwner(o volumeOwner) error {
	if o.token != "" && o.generation == "" {
		o.generation = newToken()
	}
	o.delegated = cl.delegated
	changed, err := cl.setAttribute(o)
	if err != nil {
		return err
	}
	cl.vol.Chains.SetToken(o.token, o.generation)
	if !changed {
		return nil
	}
	return cl.fs.Root().Sync()
}

// setAttribute stores o without a commit, or removes the attribute if o has nothing to record.
func (cl *Claim) setAttribute(o volumeOwner) (changed bool, err error) {
	root := cl.fs.Root()
	if o.cluster == "" && o.token == "" && !o.delegated {
		err = filesystem.RemoveXattr(root, ownerAttribute)
		if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
			return false, nil
		}
	} else {
		err = unix.Fsetxattr(int(root.Fd()), ownerAttribute, []byte(o.String()), 0)
	}
	if err != nil {
		return false, fmt.Errorf("record the volume's owner: %w", err)
	}
	return true, nil
}

// HasDelegationMark reports whether the volume may have the mark, from this term or an earlier one.
func (cl *Claim) HasDelegationMark() bool {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return cl.delegated
}

// SetDelegationMark durably sets or clears the mark that says that other nodes may hold read delegations.
func (cl *Claim) SetDelegationMark(set bool) error {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	o, err := readOwner(cl.fs, ownerAttribute)
	if err != nil {
		return err
	}
	o.delegated = set
	if _, err := cl.setAttribute(o); err != nil {
		return err
	}
	cl.delegated = true // if the commit fails, the disk may have either value
	if err := cl.fs.Root().Sync(); err != nil {
		return err
	}
	cl.delegated = set
	return nil
}

// SetToken gives the volume a token, before its first chain. The caller holds NamesMu.
func (cl *Claim) SetToken() error { return cl.changeToken(newToken()) }

// RemoveToken follows the end of the last chain. The caller holds NamesMu.
func (cl *Claim) RemoveToken() error { return cl.changeToken("") }

// changeToken keeps the owner, and gives it another token or none. The caller holds NamesMu, and there is no chain.
func (cl *Claim) changeToken(token string) error {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	o, err := readOwner(cl.fs, ownerAttribute)
	if err != nil {
		return err
	}
	o.token = token
	o.generation = ""
	return cl.writeOwner(o)
}

// Disown removes the volume's owner, as part of ejecting it. Snapshots that were not converted stay valid for this release.
func (cl *Claim) Disown() error {
	idle := cl.vol.NamesMu.TryLock() // else a snapshot may be about to make the first chain
	if idle {
		defer cl.vol.NamesMu.Unlock()
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if err := cl.removeNodeMark(); err != nil {
		return err
	}
	if idle && cl.vol.Chains.Empty() {
		return cl.writeOwner(volumeOwner{})
	}
	return cl.writeOwner(volumeOwner{token: cl.vol.Chains.Token(), generation: cl.vol.Chains.Generation()})
}
