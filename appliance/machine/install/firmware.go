package install

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// addBootEntry puts the disk first in the UEFI boot order, and deletes the entries of Lunar systems that no longer
// exist. It does nothing on a machine that has booted by BIOS.
func addBootEntry(ctx context.Context, path string, esp int) error {
	if _, err := os.Stat("/sys/firmware/efi"); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// udev rereads the partition table after the installer has closed the disk.
	if _, err := run(ctx, "udevadm", "settle", "--timeout=120"); err != nil {
		return err
	}
	entries, err := run(ctx, "efibootmgr", "--verbose")
	if err != nil {
		return err
	}
	if _, err := run(ctx, "efibootmgr", "--create", "--disk", path, "--part", strconv.Itoa(esp),
		"--label", "Lunar", "--loader", `\EFI\BOOT\BOOTX64.EFI`); err != nil {
		return err
	}
	guids, err := run(ctx, "lsblk", "--noheadings", "--output", "PARTUUID")
	if err != nil {
		return err
	}
	for _, number := range staleEntries(string(entries), string(guids)) {
		if _, err := run(ctx, "efibootmgr", "--delete-bootnum", "--bootnum", number); err != nil {
			return err
		}
	}
	return nil
}

var bootEntry = regexp.MustCompile(`(?m)^Boot([0-9A-F]{4})[* ] Lunar\t.*HD\(\d+,GPT,([0-9a-f-]{36}),`)

// staleEntries returns the numbers of Lunar's entries in efibootmgr's output whose partition is not among the GUIDs.
func staleEntries(entries, guids string) (numbers []string) {
	for _, match := range bootEntry.FindAllStringSubmatch(entries, -1) {
		if !strings.Contains(guids, match[2]) {
			numbers = append(numbers, match[1])
		}
	}
	return numbers
}

// shutDown restarts the machine or powers it off. It starts no program, since the medium may be gone. The installer
// has nothing to stop or to unmount.
func shutDown(powerOff bool) error {
	if powerOff {
		return unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
	}
	return unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART)
}
