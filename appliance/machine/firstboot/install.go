package firstboot

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
)

// The settings that only the installer reads. An installed system ignores them.
const (
	InstallDisk   = "install-disk"
	InstallFinish = "install-finish"
)

// The values of InstallFinish.
const (
	FinishReboot   = "reboot" // the default
	FinishPowerOff = "poweroff"
)

func installerNames() []string { return []string{InstallDisk, InstallFinish} }

// IsConfigLabel reports whether a file system's label is that of a configuration disk.
func IsConfigLabel(label string) bool { return slices.Contains(diskLabels(), label) }

// Installation holds the settings that the installer was given.
type Installation struct {
	Disk, Finish string   // InstallDisk and InstallFinish
	Problems     []string // unreadable sources and invalid values
	stored       storedSettings
}

// Installation reads the sources without applying them. The file stands in for a missing
// configuration disk; it need not exist.
func (m *Machine) Installation(file string) Installation {
	disk, err := m.Disk()
	sources := sourceValues{values: Settings{}, installer: Settings{}}
	sources.merge(disk, err)
	sources.merge(credentials(m.Credentials))
	// The installed system may still see the disk and the credentials, but not the file and the kernel arguments.
	// Their absence must not count as a change of the sources, so the digest leaves them out.
	digest := sources.digest()
	if disk == nil && err == nil {
		sources.merge(readFile(file))
		values, _ := credentials(m.Credentials) // they take precedence; an error is already recorded
		sources.merge(values, nil)
	}
	sources.merge(commandLine(m.Cmdline))

	in := Installation{
		Disk: sources.installer[InstallDisk], Finish: sources.installer[InstallFinish], Problems: sources.problems,
		stored: storedSettings{}.withValues(sources.values, digest),
	}
	in.stored.Disk = disk
	for _, name := range slices.Sorted(maps.Keys(in.stored.Problems)) {
		in.Problems = append(in.Problems, name+": "+in.stored.Problems[name])
	}
	if !slices.Contains([]string{"", FinishReboot, FinishPowerOff}, in.Finish) {
		in.Problems = append(in.Problems,
			fmt.Sprintf("%s: %q is neither %s nor %s", InstallFinish, in.Finish, FinishReboot, FinishPowerOff))
	}
	return in
}

// Store writes the settings into the state directory of the system that is being installed.
func (in Installation) Store(state string) error { return (&Machine{State: state}).store(in.stored) }

// readFile reads a lunar.toml. A missing file has no settings.
func readFile(path string) (Settings, error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	text, err := io.ReadAll(io.LimitReader(file, maxFile+1))
	if err != nil {
		return nil, err
	}
	return parseFile(text)
}
