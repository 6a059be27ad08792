package firstboot

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"lunar/appliance/internal/textfile"
)

// prefix precedes a setting's name in credentials and on the kernel command line.
const prefix = "lunar."

// bootArguments returns the kernel arguments that have the prefix but are not settings.
func bootArguments() []string {
	return []string{"slot", "part", "try", "recovery", "confirm-timeout", "debug-shell"}
}

// sourceValues holds the merged values of all sources, not yet validated.
type sourceValues struct {
	values   Settings
	disk     Settings // the disk's part of them
	problems []string // errors in reading the sources

	installer Settings // the values that only the installer reads; they are not in values
}

// digest returns a hash of the values for detecting changes, or "" if there are none.
func (t *sourceValues) digest() string {
	if len(t.values) == 0 {
		return ""
	}
	sum := sha256.New()
	for _, name := range slices.Sorted(mapsKeys(t.values)) {
		_, _ = fmt.Fprintf(sum, "%q=%q\n", name, t.values[name])
	}
	return hex.EncodeToString(sum.Sum(nil))
}

func mapsKeys(s Settings) func(func(string) bool) {
	return func(yield func(string) bool) {
		for name := range s {
			if !yield(name) {
				return
			}
		}
	}
}

// readSources merges all sources. If the disk is missing or partly unreadable, its previous values
// fill in.
func (m *Machine) readSources(before Settings) sourceValues {
	t := sourceValues{values: Settings{}, installer: Settings{}}
	if m.Disk != nil {
		values, err := m.Disk()
		if values == nil || err != nil {
			now := values
			values = Settings{}
			maps.Copy(values, before)
			maps.Copy(values, now)
		}
		t.disk = values
		t.merge(values, err)
	}
	t.merge(credentials(m.Credentials))
	t.merge(commandLine(m.Cmdline))
	return t
}

func (t *sourceValues) merge(values Settings, err error) {
	for name, value := range values {
		if slices.Contains(installerNames(), name) {
			t.installer[name] = strings.TrimSpace(value)
			continue
		}
		t.values[name] = strings.TrimSpace(value)
	}
	if err != nil {
		t.problems = append(t.problems, err.Error())
	}
}

// credentials reads what systemd has put below dir.
func credentials(dir string) (values Settings, err error) {
	if dir == "" {
		return nil, nil
	}
	values = Settings{}
	for _, name := range slices.Concat(Names(), installerNames()) {
		text, failed := textfile.Read(filepath.Join(dir, prefix+name))
		switch {
		case failed == nil:
			values[name] = string(text)
		case !errors.Is(failed, fs.ErrNotExist):
			err = errors.Join(err, fmt.Errorf("credential %s%s: %w", prefix, name, failed))
		}
	}
	return values, err
}

// commandLine parses lunar.KEY=VALUE arguments. A quoted value may contain spaces.
func commandLine(line string) (values Settings, err error) {
	values = Settings{}
	for _, word := range splitQuoted(line) {
		name, value, _ := strings.Cut(word, "=")
		name, ours := strings.CutPrefix(name, prefix)
		if ours && !slices.Contains(bootArguments(), name) {
			values[name] = value
		}
	}
	return values, nil
}

// splitQuoted splits at spaces outside double quotes and removes the quotes, as the kernel does.
func splitQuoted(line string) (words []string) {
	var word strings.Builder
	quoted := false
	for _, r := range strings.TrimSpace(line) + " " {
		switch {
		case r == '"':
			quoted = !quoted
		case !quoted && (r == ' ' || r == '\n' || r == '\t'):
			if word.Len() > 0 {
				words = append(words, word.String())
			}
			word.Reset()
		default:
			word.WriteRune(r)
		}
	}
	return words
}

// maxFile bounds lunar.toml.
const maxFile = 64 << 10

// parseFile parses lunar.toml, whose values must be strings.
func parseFile(text []byte) (Settings, error) {
	if len(text) > maxFile {
		return nil, fmt.Errorf("lunar.toml has more than %d bytes", maxFile)
	}
	text, err := textfile.Decode(text)
	if err != nil {
		return nil, fmt.Errorf("lunar.toml: %w", err)
	}
	var raw map[string]any
	if err := toml.Unmarshal(text, &raw); err != nil {
		var at *toml.DecodeError
		if errors.As(err, &at) {
			line, _ := at.Position()
			return nil, fmt.Errorf("lunar.toml, line %d: %s", line, strings.TrimPrefix(at.Error(), "toml: "))
		}
		return nil, fmt.Errorf("lunar.toml: %w", err)
	}
	values := Settings{}
	for name, value := range raw {
		text, ok := value.(string)
		if !ok {
			err = errors.Join(err, fmt.Errorf("lunar.toml: %s is not a string: write %s = \"…\"", name, name))
			continue
		}
		values[name] = text
	}
	return values, err
}
