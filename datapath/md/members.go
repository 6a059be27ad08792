package md

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"slices"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Recovery says how much of an added copy is overwritten.
type Recovery int

const (
	// InFull overwrites all of the copy.
	InFull Recovery = iota
	// ByBitmap overwrites what has been written since the copy left, or all of it if the bitmap does not reach that
	// far back. md cannot see when this is wrong: the copy must have been in sync with this array, must not have been
	// written elsewhere, and must have had a slot kept for it ever since. An interrupted InFull needs InFull again.
	ByBitmap
)

// SetSlots gives the array a slot for each of the volume's copies, present or not, and at least two. The superblocks
// remember the number. A third slot lets a new copy fill while both others work.
//
// md clears bits of the bitmap only while all slots are filled. With too many slots, recoveries grow ever longer. With
// too few, the recovery of one copy clears the bits that an absent copy needs.
func (a Array) SetSlots(copies int) error {
	slots := max(copies, minSlots)
	status, err := a.Status()
	if err != nil || status.Slots == slots {
		return err
	}
	if slots < len(status.Members) || slots >= maxNumbers {
		return fmt.Errorf("%s has %d members, and cannot have %d slots", a, len(status.Members), slots)
	}
	return a.withoutSync(func() error { return a.set("raid_disks", strconv.Itoa(slots)) })
}

// ErrUnserialized means that overlapping writes may now reach the copies in different orders. Stop the array.
var ErrUnserialized = errors.New("the array may no longer serialize overlapping writes")

// Add makes a formatted copy a member, and starts its recovery. From its return until the end of the recovery, the
// copy's superblock is not InSync. Add fails with ErrUnsettled unless all members are in sync and equal.
func (a Array) Add(leg Leg, how Recovery) error {
	if err := a.add(leg, how); err != nil {
		return fmt.Errorf("add %s to %s: %w", leg.Path, a, err)
	}
	return nil
}

func (a Array) add(leg Leg, how Recovery) error {
	status, err := a.Status()
	if err != nil {
		return err
	}
	if !status.settled() {
		return ErrUnsettled
	}
	if len(status.Members) >= status.Slots {
		return fmt.Errorf("all %d slots are taken", status.Slots)
	}
	number, err := deviceNumber(leg.Path)
	if err != nil {
		return err
	}
	info := diskInfo{major: unix.Major(number), minor: unix.Minor(number)}
	if leg.Remote {
		info.state = diskWriteMostly
	}
	err = a.withoutSync(func() error {
		err := a.withMetadata(leg, os.O_RDWR, func(file *os.File, raw *rawSuperblock) error {
			return a.prepare(file, raw, status.Size, how)
		})
		if err != nil {
			return err
		}
		if err := a.diskRequest(addNewDisk, &info); err != nil {
			return err
		}
		if err := a.renewSerialization(); err != nil {
			return errors.Join(ErrUnserialized, err, a.Fail(leg.Path)) // a failed member gets no slot
		}
		return nil
	})
	if err != nil {
		return err
	}
	return a.widenOnceSlotted(leg)
}

// slotLimit bounds the wait until md's thread has given a new member its slot.
const slotLimit = 5 * time.Second

// widenOnceSlotted waits for the slot, because md then applies the leg's limits again. Before that, the change could
// also deadlock with md on Linux 6.12. A member that gets no slot leaves the limits as they are.
func (a Array) widenOnceSlotted(leg Leg) error {
	folder, err := memberFolder(leg.Path)
	if err != nil {
		return err
	}
	for began := time.Now(); time.Since(began) < slotLimit; time.Sleep(busyPoll) {
		if slot, err := a.get(folder + "/slot"); err != nil {
			return err
		} else if slot != "none" {
			return a.WidenRequests()
		}
	}
	return nil
}

// prepare checks that a copy fits the array, and then rewrites its metadata for the recovery.
func (a Array) prepare(leg *os.File, raw *rawSuperblock, size int64, how Recovery) error {
	if err := checkSize(size, int64(raw.Room)*sectorSize); err != nil {
		return err
	}
	if err := a.checkSectorSize(leg); err != nil {
		return err
	}
	number, err := a.freeNumber(raw.Number)
	if err != nil {
		return err
	}
	if how == ByBitmap {
		// md can send a write before its bit has reached the other copies. If this copy's node then fails, only this
		// copy's bitmap knows of the write.
		if dirty, unusable := raw.readDirty(leg); unusable != nil {
			how = InFull
		} else if err := a.mergeBitmap(dirty); err != nil {
			return err
		}
	}
	return raw.writeForRecovery(leg, number, how)
}

func (a Array) mergeBitmap(dirty []Range) error {
	if err := a.markDirty(dirty); err != nil {
		return err
	}
	return a.set("resync_start", "none") // the present members are equal
}

// checkSectorSize refuses a leg for which md would raise the array's sector size beneath a mounted file system.
func (a Array) checkSectorSize(leg *os.File) error {
	legSector, err := unix.IoctlGetUint32(int(leg.Fd()), unix.BLKSSZGET)
	if err != nil {
		return err
	}
	r := attributeReader{array: a}
	if sector := r.number("../queue/logical_block_size"); r.err == nil && int64(legSector) > sector {
		return fmt.Errorf("it has sectors of %d bytes, and the mirror of %d", legSector, sector)
	}
	return r.err
}

// renewSerialization extends serialize_policy to a new member, before withoutSync lets md give it a slot. Older builds
// of Linux 6.1 and 6.12 omit that, and crash at the first write. Writes are held while the policy is off.
func (a Array) renewSerialization() error {
	err := a.setAll(
		setting{"suspend_lo", "0"}, // HoldWrites leaves it raised
		setting{"suspend_hi", strconv.FormatInt(math.MaxInt64, 10)},
		setting{"serialize_policy", "0"},
		setting{"serialize_policy", "1"},
	)
	return errors.Join(err, a.set("suspend_hi", "0"))
}

// freeNumber returns the first number from wanted on that no member has. The kernel refuses a number twice.
func (a Array) freeNumber(wanted uint32) (uint32, error) {
	for i := range uint32(maxNumbers) {
		info := diskInfo{number: (wanted + i) % maxNumbers}
		if err := a.diskRequest(getDiskInfo, &info); err != nil {
			return 0, err
		}
		if info.major == 0 {
			return info.number, nil
		}
	}
	return 0, errors.New("the array has too many members")
}

// ErrLastMember means that no other member is in sync.
var ErrLastMember = errors.New("it is the last member that is in sync")

// Fail makes md stop using a leg, if that is a member. It refuses the last member that is in sync, because md would
// keep that member and fail all writes from then on. Drop the copy first: a write under way may skip it at once.
func (a Array) Fail(legPath string) error {
	status, err := a.Status()
	if err != nil {
		return err
	}
	folder, err := memberFolder(legPath)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(status.Members, func(m Member) bool { return m.folder == folder })
	if at < 0 {
		return nil
	}
	if status.Members[at].State == InSync && status.inSync() == 1 {
		return fmt.Errorf("fail %s in %s: %w", legPath, a, ErrLastMember)
	}
	number, err := deviceNumber(legPath)
	if err != nil {
		return err
	}
	// Unlike the attribute in sysfs, this request does not wait for a write of the superblocks to end.
	err = a.withDevice(func(fd int) error { return unix.IoctlSetInt(fd, setDiskFaulty, int(number)) })
	if err != nil {
		return fmt.Errorf("fail %s in %s: %w", legPath, a, err)
	}
	return nil
}

// Remove fails a leg and releases it, if it is a member. It waits until the leg has answered all its requests.
func (a Array) Remove(ctx context.Context, legPath string) error {
	if err := a.Fail(legPath); err != nil {
		return err
	}
	folder, err := memberFolder(legPath)
	if err != nil {
		return err
	}
	if _, err := a.get(folder + "/state"); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return a.withoutSync(func() error {
		if err := retryWhileBusy(ctx, func() error { return a.set(folder+"/state", "remove") }); err != nil {
			return err
		}
		return retryWhileBusy(ctx, func() error { // Linux 6.1 deletes the folder later, and Add needs its name
			if _, err := os.Stat(a.attribute(folder)); err == nil {
				return unix.EBUSY
			}
			return nil
		})
	})
}

// The requests of linux/raid/md_u.h, in the encoding of amd64 and arm64.
const (
	getDiskInfo   = 0x80140912
	addNewDisk    = 0x40140921
	setDiskFaulty = 0x0929

	diskWriteMostly = 1 << 9
)

// diskInfo is mdu_disk_info_t.
type diskInfo struct{ number, major, minor, _, state uint32 }

func (a Array) diskRequest(request uintptr, info *diskInfo) error {
	return a.withDevice(func(fd int) error {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(info)))
		if errno != 0 {
			return errno
		}
		return nil
	})
}

// withDevice opens the array read-only, since udev scans a device again that was open for writing.
func (a Array) withDevice(use func(fd int) error) error {
	file, err := os.Open(a.Path())
	if err != nil {
		return err
	}
	err = use(int(file.Fd()))
	return errors.Join(err, file.Close())
}
