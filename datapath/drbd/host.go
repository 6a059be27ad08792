package drbd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/mapper"
	"lunar/datapath/front"
)

const helperParameter = "/sys/module/drbd/parameters/usermode_helper"

// lockFolder is where /var/lock leads. drbdsetup does not create it.
const lockFolder = "/run/lock"

// maxHelperPath is the room in the kernel's buffer of 80 bytes.
const maxHelperPath = 79

// Check returns an error, with the remedy, if this machine cannot hold a copy. It changes nothing
// apart from loading kernel modules.
func Check(ctx context.Context) error {
	for _, paths := range [][]string{setupPaths, metaPaths} {
		if _, err := findTool(paths); err != nil {
			return err
		}
	}
	if err := unix.Access(lockFolder, unix.W_OK); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("drbdsetup cannot keep its locks in %s: %w: make the folder writable", lockFolder, err)
	}
	if err := loadModule(ctx, "drbd", procFile); err != nil {
		return err
	}
	version, states, err := readProc()
	if !strings.HasPrefix(version, "8.4.") && version != "" {
		return fmt.Errorf("the kernel has loaded DRBD %s, but mirrors need its own DRBD 8.4: "+
			"remove the package drbd-dkms and restart the machine", version)
	}
	if err != nil {
		return err
	}
	if err := loadModule(ctx, "dm_mod", mapper.Control); err != nil {
		return err
	}
	if err := front.CheckFlushless(); err != nil {
		return missingModule("dm_switch", err)
	}
	if len(states) == 0 {
		return nil
	}
	all, err := show(ctx)
	if err != nil {
		return err
	}
	for _, c := range all {
		if !strings.HasPrefix(c.name, namePrefix) {
			return fmt.Errorf("other software uses DRBD on this machine (resource %s), and the kernel has only one "+
				"fencing helper: move that resource elsewhere, or choose another node", c.name)
		}
	}
	return nil
}

// loadModule loads a module unless the file that it provides exists.
func loadModule(ctx context.Context, module, provides string) error {
	if _, err := os.Stat(provides); err == nil {
		return nil
	}
	err := modprobe(ctx, module)
	if err == nil {
		_, err = os.Stat(provides)
	}
	if err != nil {
		return missingModule(module, err)
	}
	return nil
}

func missingModule(module string, cause error) error {
	return fmt.Errorf("the kernel module %s cannot be loaded: %w; boot a kernel that has it, such as Debian's "+
		"standard kernel", module, cause)
}

// modprobe asks systemd for a module, or else runs the program that the kernel itself would use.
func modprobe(ctx context.Context, module string) error {
	if sandboxed() {
		return runUnit(ctx, "modprobe@"+module+".service")
	}
	_, err := run(ctx, cmp.Or(readAttribute("/proc/sys/kernel/modprobe"), "/sbin/modprobe"), module, module)
	return err
}

// Prepare runs Check and makes helperPath, from ListenHelper, the program that DRBD calls at events.
func Prepare(ctx context.Context, helperPath string) error {
	if err := checkHelperPath(helperPath); err != nil {
		return err
	}
	if err := Check(ctx); err != nil {
		return err
	}
	if hasHelper(helperPath) {
		return nil
	}
	if err := setHelper(ctx, helperPath); err != nil {
		return fmt.Errorf("set the fencing helper of DRBD: %w", err)
	}
	if !hasHelper(helperPath) {
		return fmt.Errorf("the fencing helper of DRBD is %q, not %s", readAttribute(helperParameter), helperPath)
	}
	return nil
}

func setHelper(ctx context.Context, path string) error {
	if sandboxed() {
		return runUnit(ctx, helperUnit(path))
	}
	return os.WriteFile(helperParameter, []byte(path), 0o600) // a line break would be part of the path
}

func hasHelper(path string) bool {
	text, err := os.ReadFile(helperParameter)
	return err == nil && string(text) == path+"\n"
}

func checkHelperPath(path string) error {
	if !strings.HasPrefix(path, "/") || len(path) > maxHelperPath {
		return fmt.Errorf("the path of DRBD's helper, %s, must be absolute and at most %d bytes long: "+
			"choose a shorter folder", path, maxHelperPath)
	}
	return nil
}

// Resources returns our resources in this kernel. It starts a program only if DRBD has a minor.
func Resources(ctx context.Context) ([]Resource, error) {
	_, states, err := readProc()
	if err != nil || len(states) == 0 {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, showLimit)
	defer cancel()
	all, err := show(ctx)
	var ours []Resource
	for _, c := range all {
		if id, isOurs := strings.CutPrefix(c.name, namePrefix); isOurs && len(c.minors) == 1 {
			ours = append(ours, Resource{VolumeID: id, Minor: c.minors[0]})
		}
	}
	return ours, err
}

// readAttribute returns the trimmed content of a file in sysfs or procfs, or "" if it cannot be read.
func readAttribute(path string) string {
	text, _ := os.ReadFile(path)
	return strings.TrimSpace(string(text))
}
