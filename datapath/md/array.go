package md

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Array is the kernel's name for the array of a volume, whether that runs or not.
//
// Status, Watch, Fail and SetResyncLimit never wait for I/O, and may be called at any time. The other
// methods can wait for as long as a leg holds a request, whatever their context says, and only one may run at a time.
type Array string

const namePrefix = "md_lunar_"

// ArrayOf returns the array of a volume.
func ArrayOf(volumeID string) Array { return arrayWithUUID(arrayUUID(volumeID)) }

func arrayUUID(volumeID string) [16]byte {
	sum := sha256.Sum256([]byte("lunar mirror " + volumeID))
	return [16]byte(sum[:])
}

// arrayWithUUID fills the 31 characters that the kernel allows.
func arrayWithUUID(uuid [16]byte) Array { return Array(namePrefix + hex.EncodeToString(uuid[:11])) }

// Path returns the array's block device.
func (a Array) Path() string { return "/dev/" + string(a) }

// IsAbsent reports whether the kernel certainly has no such array, not even a part of one.
func (a Array) IsAbsent() bool {
	_, err := os.Stat(sysBlock + string(a))
	return errors.Is(err, fs.ErrNotExist)
}

// Arrays returns Lunar's arrays in this kernel, including those that a killed process left half assembled.
func Arrays() ([]Array, error) {
	devices, err := os.ReadDir(sysBlock)
	var ours []Array
	for _, d := range devices {
		if strings.HasPrefix(d.Name(), namePrefix) {
			ours = append(ours, Array(d.Name()))
		}
	}
	return ours, err
}

// newArrayParameter takes the name of an array to create. The kernel gives it a free minor from 512 upwards.
const newArrayParameter = "/sys/module/md_mod/parameters/new_array"

// CheckHost returns an error, with the remedy, if this process cannot create arrays.
func CheckHost() error {
	err := unix.Access(newArrayParameter, unix.W_OK)
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("the kernel's RAID driver is not loaded: run `modprobe raid1`, and restart lunard")
	}
	if err != nil {
		return fmt.Errorf("%s is not writable: %w: restart lunard, now that the RAID driver is loaded",
			newArrayParameter, err)
	}
	return nil
}

// Leg is the device through which md reaches a copy. It has LegSize bytes.
type Leg struct {
	Path string
	// Remote makes md read from the leg only if no local leg has the data.
	Remote bool
}

// Assemble starts the array from legs whose copies are in sync. It takes them to be equal, or else resyncs in a
// direction of md's choice, so give it several legs only if SameStop holds. It fails with fs.ErrExist if the array is
// there already. After any other error, it has tried to Stop the array.
func (a Array) Assemble(ctx context.Context, legs ...Leg) error {
	for _, leg := range legs {
		if err := a.checkInSync(leg); err != nil {
			return fmt.Errorf("assemble %s from %s: %w", a, leg.Path, err)
		}
	}
	if err := CheckHost(); err != nil {
		return err
	}
	if err := writeAttribute(newArrayParameter, string(a)); err != nil {
		return fmt.Errorf("create %s: %w", a, err)
	}
	err := a.start(legs)
	if err == nil && len(legs) == 1 {
		err = a.awaitEmptyResync(ctx)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("assemble %s: %w", a, err), a.Stop(ctx))
	}
	return nil
}

// awaitEmptyResync waits for the resync that md starts after a crash. With one member, that copies nothing and keeps
// the bitmap, but Add and Grow would refuse meanwhile.
func (a Array) awaitEmptyResync(ctx context.Context) error {
	var watch ResyncWatch
	return retryWhileBusy(ctx, func() error {
		position, err := a.get("resync_start")
		if err == nil && position != "none" {
			return cmp.Or(watch.Step(a), error(unix.EBUSY))
		}
		if err != nil {
			return err
		}
		return a.pauseBefore(nil) // the watch may have set a pause just as the resync ended
	})
}

var errIncomplete = errors.New("the copy is incomplete")

func (a Array) checkInSync(leg Leg) error {
	return a.withMetadata(leg, os.O_RDONLY, func(_ *os.File, raw *rawSuperblock) error {
		if !raw.summary().InSync {
			return errIncomplete
		}
		return nil
	})
}

// withMetadata opens a leg exclusively, which fails for a member of any array, and reads its superblock. It also checks
// that the copy belongs to this array, which the kernel omits for a running array.
func (a Array) withMetadata(leg Leg, mode int, use func(*os.File, *rawSuperblock) error) (err error) {
	file, err := os.OpenFile(leg.Path, mode|unix.O_EXCL|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	size, err := file.Seek(0, unix.SEEK_END)
	if err != nil {
		return err
	}
	raw, err := readRaw(file, size+tailGap)
	if err != nil {
		return err
	}
	if arrayWithUUID(raw.ArrayUUID) != a {
		return errors.New("it is a copy of another volume")
	}
	return use(file, &raw)
}

func (a Array) start(legs []Leg) error {
	if err := a.set("metadata_version", "1.0"); err != nil {
		return err
	}
	for _, leg := range legs {
		number, err := deviceNumber(leg.Path)
		if err != nil {
			return err
		}
		if err := a.set("new_dev", majorMinor(number)); err != nil {
			return err
		}
	}
	if err := a.set("array_state", "active"); err != nil {
		return err
	}
	// With the module parameter start_ro, md would neither resync nor recover before the first write.
	if state, _ := a.get("array_state"); state == "read-auto" {
		if err := a.set("array_state", "active"); err != nil {
			return err
		}
	}
	for _, leg := range legs {
		if err := a.confirm(leg); err != nil {
			return err
		}
	}
	if err := a.WidenRequests(); err != nil {
		return err
	}
	return a.setAll(
		// md would otherwise write all superblocks before and after each burst of writes.
		setting{"safe_mode_delay", "0"},
		// Linux 6.12 fails a member at its 21st read error. If that is the last member, all further writes fail.
		setting{"max_read_errors", strconv.Itoa(math.MaxInt32)},
		// Each leg copies a page by itself, so a page that changes during its write would make the copies differ.
		setting{"../queue/stable_writes", "1"},
		// Overlapping writes could otherwise reach the copies in different orders. This comes after confirm, because
		// clearing write-mostly frees the member's share of the state that the policy needs.
		setting{"serialize_policy", "1"},
	)
}

// maxRequest is the size up to which md passes a request on whole.
const maxRequest = 4 << 20

// WidenRequests leaves the splitting of large requests to the legs, whose limit md would inherit. Linux 6.1 also
// serializes writes that only touch, so the pieces of one write would each wait for the previous piece.
func (a Array) WidenRequests() error {
	r := attributeReader{array: a}
	limit := min(r.number("../queue/max_hw_sectors_kb"), maxRequest>>10)
	if r.err != nil {
		return r.err
	}
	return a.set("../queue/max_sectors_kb", strconv.FormatInt(limit, 10))
}

// confirm checks that md has accepted a leg, since it leaves out an older copy without an error. It also corrects the
// flag write-mostly, which the superblock remembers from the previous coordinator.
func (a Array) confirm(leg Leg) error {
	folder, err := memberFolder(leg.Path)
	if err != nil {
		return err
	}
	state, err := a.get(folder + "/state")
	flags := strings.Split(state, ",")
	if err != nil || !slices.Contains(flags, "in_sync") {
		return errors.Join(fmt.Errorf("md has left out %s, which is out of date or has failed", leg.Path), err)
	}
	switch {
	case slices.Contains(flags, "write_mostly") == leg.Remote:
		return nil
	case leg.Remote:
		return a.set(folder+"/state", "writemostly")
	}
	return a.set(folder+"/state", "-writemostly")
}

// Stop stops the array, if it exists, and releases its legs. It waits while the array is open, as it briefly is by
// udev. The superblocks on legs that still work then show an orderly stop, unless a resync was under way.
func (a Array) Stop(ctx context.Context) error {
	err := retryWhileBusy(ctx, func() error {
		if a.IsAbsent() {
			return nil
		}
		_ = a.set("suspend_hi", "0") // in case a process was killed in Add; it fails unless the array runs
		if err := a.set("array_state", "clear"); err != nil && !isGone(err) {
			return err
		}
		return unix.EBUSY // the kernel deletes the device later, and its name is taken until then
	})
	if err != nil {
		return fmt.Errorf("stop %s: %w", a, err)
	}
	return nil
}

// Grow extends the running array to size bytes, for which every member needs Room. md then resyncs the new part. Grow
// never shrinks the array. It fails with ErrUnsettled during a recovery or resync.
func (a Array) Grow(size int64) error {
	status, err := a.Status()
	if err != nil || status.Size >= size {
		return err
	}
	if !status.settled() {
		return ErrUnsettled
	}
	room := int64(maxSize)
	for _, m := range status.Members {
		room = min(room, m.Room)
	}
	if err := checkSize(size, room); err != nil {
		return err
	}
	return a.withoutSync(func() error {
		if err := a.set("component_size", strconv.FormatInt(size>>10, 10)); err != nil {
			return err
		}
		// The kernel can miss the first 2048 new chunks when it marks the new part, and would not resync them.
		return a.markDirty([]Range{{status.Size, size - status.Size}})
	})
}
