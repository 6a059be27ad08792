package schedule

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// zoneOrLocal returns given, or the name of this node's time zone if that is empty.
func (svc *Service) zoneOrLocal(given string) (string, error) {
	if given != "" {
		return given, nil
	}
	if name, ok := localZone("/etc", os.LookupEnv); ok {
		return name, nil
	}
	return "", invalid("the time zone of node %s has no name that other nodes could use", svc.deps.Node).
		WithHint("specify a time zone, such as --zone Europe/Berlin or --zone UTC")
}

// localZone names the zone in which date(1) shows the time. It never guesses.
func localZone(etc string, lookupEnv func(string) (string, bool)) (name string, ok bool) {
	file := filepath.Join(etc, "localtime")
	tz, set := lookupEnv("TZ")
	switch tz = strings.TrimPrefix(tz, ":"); {
	case !set:
	case tz == "" || tz == "UTC0":
		return "UTC", true
	case filepath.IsAbs(tz):
		file = tz
	default:
		name = zoneNameIn(tz)
		_, err := time.LoadLocation(name)
		return name, err == nil && name != "" && name != "Local" && name != "localtime"
	}
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) && !set {
		return "UTC", true
	}
	actual, err := time.LoadLocationFromTZData("", data)
	if err != nil {
		return "", false
	}
	link, _ := os.Readlink(file) // each of these may be missing or outdated
	target, _ := filepath.EvalSymlinks(file)
	noted, _ := os.ReadFile(filepath.Join(etc, "timezone"))
	for _, candidate := range []string{link, target, strings.TrimSpace(string(noted)), "UTC"} {
		if name = zoneNameIn(candidate); isNameOf(name, actual) {
			return name, true
		}
	}
	return "", false
}

// zoneNameIn strips the folders of the zone files from a path.
func zoneNameIn(path string) string {
	if _, name, found := strings.Cut(path, "zoneinfo/"); found {
		path = name
	}
	return strings.TrimPrefix(strings.TrimPrefix(path, "posix/"), "right/")
}

// isNameOf reports whether the named zone shows the same time as actual throughout the coming year.
func isNameOf(name string, actual *time.Location) bool {
	named, err := time.LoadLocation(name)
	if err != nil || name == "" || name == "Local" || name == "localtime" {
		return false
	}
	if name == "Etc/UTC" { // a container's zone may be mounted over that file
		named = time.UTC
	}
	now := time.Now()
	for i := range 366 {
		at := now.Add(time.Duration(i) * day)
		_, want := at.In(actual).Zone()
		if _, got := at.In(named).Zone(); got != want {
			return false
		}
	}
	return true
}
