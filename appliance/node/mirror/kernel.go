package mirror

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"lunar/datapath/md"
)

// modprobeUnitEnv names the template of the systemd unit that loads a module. lunard.service sets it, because its
// sandbox may not load modules.
const modprobeUnitEnv = "LUNAR_MODPROBE_UNIT"

// moduleLoadLimit bounds the loading of one module.
const moduleLoadLimit = time.Minute

// prepareKernel returns an error, with the remedy, if this node cannot hold a copy.
func (h *Host) prepareKernel(ctx context.Context) error {
	if err := h.checkOwnKernel(); err != nil {
		return err
	}
	return CheckKernel(ctx)
}

// CheckKernel returns an error, with the remedy, if this kernel cannot run a mirror. It changes nothing apart from
// loading missing modules. It gives them no parameters, which would also apply to the machine's other devices.
func CheckKernel(ctx context.Context) error {
	for _, module := range []string{"dm_mod", "raid1", "nbd"} {
		if err := loadModule(ctx, module); err != nil {
			return fmt.Errorf("the kernel module %s cannot be loaded: %w; boot a kernel that has it, such as "+
				"Debian's standard kernel, and remove any entry that blocks it from /etc/modprobe.d", module, err)
		}
	}
	return md.CheckHost()
}

func loadModule(ctx context.Context, module string) error {
	if isLoaded(module) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, moduleLoadLimit)
	defer cancel()
	if err := modprobe(ctx, module); err != nil {
		return err
	}
	if !isLoaded(module) { // systemd's unit ignores a failure
		return fmt.Errorf("run `modprobe %s` to see why", module)
	}
	return nil
}

// isLoaded reports whether a module is ready for use, or built into the kernel.
func isLoaded(module string) bool {
	folder := "/sys/module/" + module
	if state := kernelText(folder + "/initstate"); state != "" {
		return state == "live"
	}
	if module == "raid1" { // a built-in driver without parameters has no folder
		return strings.Contains(kernelText("/proc/mdstat"), "[raid1]")
	}
	_, err := os.Stat(folder)
	return err == nil
}

// modprobe asks systemd for a module, or else runs the program that the kernel itself would use.
func modprobe(ctx context.Context, module string) error {
	if template := os.Getenv(modprobeUnitEnv); template != "" {
		name := strings.Replace(template, "@.", "@"+module+".", 1)
		if err := runUnit(ctx, name); err != nil {
			return fmt.Errorf("start %s: %w", name, err)
		}
		return nil
	}
	program := cmp.Or(kernelText("/proc/sys/kernel/modprobe"), "/sbin/modprobe")
	output, err := exec.CommandContext(ctx, program, module).CombinedOutput()
	if err != nil && len(output) > 0 {
		return fmt.Errorf("%s (%w)", strings.Join(strings.Fields(string(output)), " "), err)
	}
	return err
}

// runUnit starts a unit of the type oneshot and waits for its end.
func runUnit(ctx context.Context, name string) error {
	bus, err := dbus.NewSystemdConnectionContext(ctx)
	if err != nil {
		return err
	}
	defer bus.Close()
	done := make(chan string, 1)
	if _, err := bus.StartUnitContext(ctx, name, "fail", done); err != nil {
		return err
	}
	select {
	case result := <-done:
		if result != "done" {
			return fmt.Errorf("it ended as %q: see its journal", result)
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// kernelText returns the trimmed content of a file in sysfs or procfs, or "" if it cannot be read.
func kernelText(path string) string {
	text, _ := os.ReadFile(path)
	return strings.TrimSpace(string(text))
}
