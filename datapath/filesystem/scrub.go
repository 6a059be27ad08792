package filesystem

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/internal/clock"
)

// ScrubLockLimit bounds the estimated time for which Scrub locks one file or one allocation group.
//
// The kernel checks one structure in one call. For a file it holds the inode's locks exclusively, and reads the whole
// extent map. To check the inode record, it walks the map again while it also holds the headers of the inode's allocation
// group. For an allocation group it holds the group's headers, and reads all its trees. I/O through the mount waits
// for these locks, and an unmount waits for the call. Killing a child process would not reliably end the call: the kernel
// ignores signals while it reads a map, and can miss them while it cross-references the extents. So Scrub does not begin
// a call whose estimate exceeds this limit, which is about half of the time that a handover may take.
const ScrubLockLimit = 8 * time.Second

// Rough estimates of the processor time that the kernel needs to check and cross-reference metadata.
const (
	scrubTimePerExtent    = 5 * time.Microsecond
	scrubTimePerTreeBlock = time.Millisecond
)

// largeFileReads is the number of reads from which a file's estimate uses a new sample of the disk's latency.
const largeFileReads = 128

// ScrubResult is the result of an online check. The file system passed only if it is not Damaged and Unchecked is empty.
type ScrubResult struct {
	Findings

	Unchecked   Findings      // what was left out or could not be checked; its Damaged is unused
	LongestCall time.Duration // no file or allocation group was locked for longer
}

// scrubKind is a value of XFS_SCRUB_TYPE_* in xfs_fs.h.
type scrubKind struct {
	code uint32
	name string
}

// The kinds in use. FSCOUNTERS is not among them, because the kernel freezes the file system to confirm a mismatch,
// and concurrent writes cause mismatches. NLINKS is not, because its duration has no bound: the kernel retries a busy inode
// for 30 s, and waits for the removal of deleted files. Volumes use neither quotas nor a realtime section.
var (
	scrubProbe = scrubKind{0, "probe"}
	scrubInode = scrubKind{11, "inode record"}

	scrubGroupKinds = []scrubKind{
		{1, "superblock"},
		{2, "free space header"},
		{3, "free list"},
		{4, "inode header"},
		{5, "free space by position"},
		{6, "free space by size"},
		{7, "inode tree"},
		{8, "free inode tree"},
		{9, "reverse mappings"},
		{10, "reference counts"},
	}
	scrubFileKinds = []scrubKind{
		{12, "extent map"},
		{13, "extent map of the attributes"},
		scrubInode, // after the maps, so that it does not read them from the disk while it locks an allocation group
		{14, "copy-on-write map"},
		{15, "directory"},
		{16, "extended attributes"},
		{17, "symbolic link"},
		{18, "parent"},
		{28, "directory tree"},
	}
)

// scrubSubject is a file, an allocation group or the whole file system.
type scrubSubject struct {
	name    string
	request scrubRequest // without a kind
}

// scrubRequest is struct xfs_scrub_metadata.
type scrubRequest struct {
	kind, flags       uint32
	inode             uint64
	generation, group uint32
	_                 [5]uint64
}

// bulkStat has the fields of struct xfs_bulkstat that Scrub needs.
type bulkStat struct {
	inode      uint64
	_          [56]byte
	generation uint32
	_          [48]byte
	extents    uint32
	_          [72]byte
}

const (
	iocScrub    = 0xc040583c // XFS_IOC_SCRUB_METADATA
	iocBulkStat = 0x8040587f // XFS_IOC_BULKSTAT

	geometryReverseMappings = 1 << 19 // XFS_FSOP_GEOM_FLAGS_RMAPBT

	scrubCorrupt, scrubCrossCheckFailed, scrubInconsistent, scrubIncomplete = 1 << 1, 1 << 3, 1 << 4, 1 << 5
)

// scrubber is one run of Scrub.
type scrubber struct {
	*xfsSurvey

	lockLimit time.Duration
	latency   time.Duration
	// unreadTreeBlocks counts the blocks of the groups that were left out. The check of a file may have to read them.
	unreadTreeBlocks int64
	result           ScrubResult
}

// CanScrub reports whether the kernel can check this file system while it is mounted.
func (m *Mount) CanScrub() bool {
	return m.fs == XFS && m.rootIoctl(iocScrub, unsafe.Pointer(&scrubRequest{kind: scrubProbe.code})) == nil
}

// newScrubber returns ErrUnsupported for a file system with reverse mappings. The kernel would cross-reference these
// trees too, which the estimates of the locks do not cover.
func (m *Mount) newScrubber(lockLimit time.Duration) (*scrubber, error) {
	survey, err := m.newXFSSurvey()
	if err != nil {
		return nil, err
	}
	if survey.geometry.flags&geometryReverseMappings != 0 {
		return nil, fmt.Errorf("online check: %w with reverse mappings", ErrUnsupported)
	}
	return &scrubber{xfsSurvey: survey, lockLimit: lockLimit}, nil
}

// PlanScrub returns nil if Scrub is expected to check everything. It returns ErrUnsupported if Scrub would, and otherwise
// an error that names what Scrub would leave out. PlanScrub reads no extent map and locks no inode.
func (m *Mount) PlanScrub(ctx context.Context) error {
	if !m.CanScrub() {
		return fmt.Errorf("online check: %w", ErrUnsupported)
	}
	return m.planScrub(ctx, ScrubLockLimit)
}

func (m *Mount) planScrub(ctx context.Context, lockLimit time.Duration) error {
	s, err := m.newScrubber(lockLimit)
	if err != nil {
		return err
	}
	treeBlocks, err := s.surveyGroups(ctx)
	if err != nil {
		return err
	}
	var largest int64
	for chunk, err := range s.chunks() {
		if isDamage(err) {
			break // Scrub reports it
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		_, inChunk, err := s.extentsOf(chunk)
		if err != nil {
			return err
		}
		largest = max(largest, inChunk)
	}
	if s.fits("an allocation group", s.groupLockTime(slices.Max(treeBlocks))) {
		lockTime, err := s.fileLockTime(ctx, largest)
		if err != nil || s.fits(fmt.Sprintf("a file with %d extents", largest), lockTime) {
			return err
		}
	}
	return errors.New(s.result.Unchecked.Lines[0])
}

func isDamage(err error) bool { return errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) }

// Scrub checks the mounted file system with XFS's online scrub, and changes nothing. After an error, such as the end of
// ctx, the result has only the findings so far. A bad sector counts as damage, but a read that fails only for a
// moment does not.
//
// Scrub finds less than Check. It supports only file systems without reverse mappings, where the kernel cannot verify
// reference counts, or find blocks that have two owners. It skips link counts, the primary superblock and the summary
// counters, and checks metadata that the kernel has cached without reading it again.
func (m *Mount) Scrub(ctx context.Context, progress ProgressFunc) (ScrubResult, error) {
	return m.scrub(ctx, ScrubLockLimit, progress)
}

func (m *Mount) scrub(ctx context.Context, lockLimit time.Duration, progress ProgressFunc) (ScrubResult, error) {
	if !m.CanScrub() {
		return ScrubResult{}, fmt.Errorf("online check: %w", ErrUnsupported)
	}
	s, err := m.newScrubber(lockLimit)
	if err != nil {
		return ScrubResult{}, err
	}
	err = s.run(ctx, progress)
	return s.result, err
}

func (s *scrubber) run(ctx context.Context, progress ProgressFunc) error {
	progress("allocation groups")
	if err := s.checkGroups(ctx); err != nil {
		return err
	}
	progress("files")
	if err := s.checkFiles(ctx); err != nil {
		return err
	}
	// The result is final only if the mount and the device still work.
	if err := s.check(ctx, &scrubSubject{name: "file system"}, scrubProbe); err != nil {
		return err
	}
	return probeEnds(s.m.dev, s.m.Size())
}

// surveyGroups returns the number of tree blocks in each allocation group, and sets s.latency.
func (s *scrubber) surveyGroups(ctx context.Context) (treeBlocks []int64, err error) {
	treeBlocks = make([]int64, s.geometry.groups)
	for group := range s.geometry.groups {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if treeBlocks[group], err = s.treeBlocksOf(group); err != nil {
			return nil, err
		}
	}
	s.latency, err = s.readLatency(ctx)
	return treeBlocks, err
}

func (s *scrubber) groupLockTime(treeBlocks int64) time.Duration {
	return times(treeBlocks, s.latency+scrubTimePerTreeBlock)
}

// fileLockTime estimates the longest call for a file. The disk may have become slower since the scrub began, so it
// samples the latency again for a large file.
func (s *scrubber) fileLockTime(ctx context.Context, extents int64) (time.Duration, error) {
	reads := s.mapBlocks(extents) + min(extents, s.unreadTreeBlocks)
	latency := s.latency
	if reads >= largeFileReads {
		s.reads = nil
		for sample := range uint32(latencySamples) {
			if _, err := s.treeBlocksOf(sample % s.geometry.groups); err != nil {
				return 0, err
			}
		}
		current, err := s.readLatency(ctx)
		if err != nil {
			return 0, err
		}
		latency = max(latency, current)
	}
	return times(reads, latency) + times(extents, scrubTimePerExtent), nil
}

func (s *scrubber) checkGroups(ctx context.Context) error {
	treeBlocks, err := s.surveyGroups(ctx)
	if err != nil {
		return err
	}
	for group, blocks := range treeBlocks {
		subject := &scrubSubject{name: fmt.Sprint("allocation group ", group), request: scrubRequest{group: uint32(group)}}
		if !s.fits(subject.name, s.groupLockTime(blocks)) {
			s.unreadTreeBlocks += blocks
			continue
		}
		if err := s.check(ctx, subject, scrubGroupKinds...); err != nil {
			return err
		}
	}
	return nil
}

func (s *scrubber) checkFiles(ctx context.Context) error {
	for chunk, err := range s.chunks() {
		if isDamage(err) {
			s.damaged("the inodes cannot be listed: an inode tree is damaged")
			s.result.Unchecked.add("the remaining files")
			break
		}
		if err != nil {
			return err
		}
		for inode := range chunk.inodes {
			if err := s.checkFile(ctx, inode); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *scrubber) checkFile(ctx context.Context, inode uint64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	subject := &scrubSubject{name: fmt.Sprint("inode ", inode), request: scrubRequest{inode: inode}}
	page := struct {
		bulkRequest
		stat bulkStat
	}{bulkRequest: bulkRequest{inode: inode, room: 1}}
	if err := s.m.rootIoctl(iocBulkStat, unsafe.Pointer(&page)); err != nil {
		// The generation is unknown, but the kernel needs none to report an inode that it cannot load.
		s.result.Unchecked.add(fmt.Sprintf("%s: %v", subject.name, err))
		return s.check(ctx, subject, scrubInode)
	}
	if page.returned == 0 || page.stat.inode != inode {
		return nil // deleted meanwhile, or internal to XFS
	}
	extents := int64(page.stat.extents)
	subject.request.generation = page.stat.generation
	lockTime, err := s.fileLockTime(ctx, extents)
	if err != nil || !s.fits(fmt.Sprintf("%s, with %d extents,", subject.name, extents), lockTime) {
		return err
	}
	return s.check(ctx, subject, scrubFileKinds...)
}

// fits reports whether a call of that duration is allowed. If not, it records the subject as unchecked.
func (s *scrubber) fits(subject string, estimate time.Duration) bool {
	if estimate > s.lockLimit {
		s.result.Unchecked.add(fmt.Sprintf("%s would be locked for about %v", subject, estimate.Round(time.Second)))
	}
	return estimate <= s.lockLimit
}

// check runs some kinds of check on one subject, and records what they find. It skips the kinds that do not apply.
func (s *scrubber) check(ctx context.Context, subject *scrubSubject, kinds ...scrubKind) error {
	for _, kind := range kinds {
		if err := ctx.Err(); err != nil {
			return err
		}
		request := subject.request
		request.kind = kind.code
		if err := s.checkKind(ctx, request, subject.name+": "+kind.name); err != nil {
			return err
		}
	}
	return nil
}

// checkKind makes one call, and repeats it while it reports damage, because the kernel reports a failed read as damage.
func (s *scrubber) checkKind(ctx context.Context, request scrubRequest, what string) error {
	for try := 1; ; try++ {
		answer := request
		began := time.Now()
		err := s.m.rootIoctl(iocScrub, unsafe.Pointer(&answer))
		s.result.LongestCall = max(s.result.LongestCall, time.Since(began))
		switch {
		case errors.Is(err, unix.ESHUTDOWN):
			return fmt.Errorf("check %s: the file system has shut down: %w", what, err)
		case errors.Is(err, unix.ENOENT):
			return nil
		}
		suspect := err == nil && answer.flags&(scrubCorrupt|scrubInconsistent) != 0
		if suspect {
			if err := probeEnds(s.m.dev, s.m.Size()); err != nil {
				return fmt.Errorf("check %s: %w", what, err)
			}
		}
		if !suspect || try == ioTries || s.result.Damaged { // one confirmed finding settles the verdict
			s.record(what, answer.flags, err)
			return nil
		}
		if err := clock.Sleep(ctx, ioPause); err != nil {
			return err
		}
	}
}

// record classifies the outcome of one call. The flags for metadata that is only suboptimal or unusual do not count.
func (s *scrubber) record(what string, flags uint32, err error) {
	switch {
	case err != nil:
		s.result.Unchecked.add(fmt.Sprintf("%s: %v", what, err))
	case flags&scrubCorrupt != 0:
		s.damaged(what + ": damaged or unreadable")
	case flags&scrubInconsistent != 0:
		s.damaged(what + ": inconsistent with other metadata")
	case flags&(scrubCrossCheckFailed|scrubIncomplete) != 0:
		s.result.Unchecked.add(what + ": the kernel did not complete the check")
	}
}

func (s *scrubber) damaged(finding string) {
	s.result.Damaged = true
	s.result.add(finding)
}
