package md

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// ErrNotRunning means that an array does not exist, or has not been assembled completely.
var ErrNotRunning = errors.New("the array is not running")

// Action is md's word for an array's background work.
type Action string

// The actions that Lunar causes.
const (
	Idle       Action = "idle"
	Recovering Action = "recover" // fills an added member
	Resyncing  Action = "resync"  // after a crash or Grow
	Checking   Action = "check"
)

// MemberState says how far md relies on a member.
type MemberState string

// The states of a member.
const (
	InSync MemberState = "in sync"
	Behind MemberState = "behind" // it is being recovered, or waits for that
	Failed MemberState = "failed"
)

// Member is a leg in a running array.
type Member struct {
	Path  string // by the kernel's name, such as /dev/nbd3
	State MemberState
	Room  int64
	// BadBlocks has the ranges that md does not read from the member, in ascending order.
	BadBlocks []Range
	// MoreBadBlocks means that sysfs has cut BadBlocks off, after about 200 ranges. ReadSuperblock has no such limit.
	MoreBadBlocks bool

	folder string // in sysfs
}

// Status is the state of a running array. Its fields are read one after another.
type Status struct {
	Size    int64
	Slots   int
	Members []Member
	Action  Action
	// Position is the offset that Action has reached. A recovery by the bitmap jumps over clean chunks.
	Position int64
	Speed    int64 // of Action, in bytes per second
	// ResyncPending means that members which md calls in sync may differ, as after AssembleFrom or Grow.
	ResyncPending bool
}

// ErrUnsettled means that a recovery or resync is under way, or that a failed member has not been removed. Try again
// afterwards.
var ErrUnsettled = errors.New("the array has a resync under way, or a member that is not in sync")

// settled reports whether members may be added, and the array may grow. Beyond the position of a resync, Linux 6.12
// reads from the first member, even if that is being recovered. And md would let a new member replace a failed one
// without holding writes.
func (s Status) settled() bool { return !s.ResyncPending && s.inSync() == len(s.Members) }

func (s Status) inSync() (n int) {
	for _, m := range s.Members {
		if m.State == InSync {
			n++
		}
	}
	return n
}

// Status reads the array's state from sysfs.
func (a Array) Status() (Status, error) {
	r := attributeReader{array: a}
	s := Status{
		Action:   Action(r.word("sync_action")), // only a running array has this attribute
		Size:     r.number("component_size") << 10,
		Slots:    int(r.number("raid_disks")),
		Position: r.number("sync_completed") * sectorSize,
		Speed:    r.number("sync_speed") << 10,

		ResyncPending: r.word("resync_start") != "none",
	}
	if isGone(r.err) {
		return Status{}, fmt.Errorf("%s: %w", a, ErrNotRunning)
	}
	if r.err != nil {
		return Status{}, r.err
	}
	entries, err := os.ReadDir(a.attribute(""))
	if err != nil {
		return Status{}, err
	}
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), memberPrefix) {
			continue
		}
		m, err := a.member(entry.Name())
		if isGone(err) {
			continue // it has just been removed
		}
		if err != nil {
			return Status{}, err
		}
		s.Members = append(s.Members, m)
	}
	return s, nil
}

func (a Array) member(folder string) (Member, error) {
	r := attributeReader{array: a}
	badBlocks := r.text(folder + "/bad_blocks")
	m := Member{
		Path:      "/dev/" + strings.TrimPrefix(folder, memberPrefix),
		State:     parseMemberState([]byte(r.text(folder + "/state"))),
		Room:      r.number(folder+"/size") << 10,
		BadBlocks: parseBadBlocks(badBlocks),
		folder:    folder,

		MoreBadBlocks: len(badBlocks) >= os.Getpagesize()-1,
	}
	return m, r.err
}

// parseBadBlocks reads lines that have a first sector and a count. The kernel cuts the text off after a page, so a
// line without an end does not count.
func parseBadBlocks(text string) (bad []Range) {
	for line := range strings.Lines(text) {
		line, complete := strings.CutSuffix(line, "\n")
		firstText, countText, _ := strings.Cut(line, " ")
		first, firstErr := strconv.ParseUint(firstText, 10, 53)
		count, countErr := strconv.ParseUint(countText, 10, 32)
		if complete && firstErr == nil && countErr == nil {
			bad = append(bad, Range{int64(first) * sectorSize, int64(count) * sectorSize})
		}
	}
	return bad
}
