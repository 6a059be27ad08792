// Package profile stores how lunarctl reaches remote clusters: one TOML file for each, in the
// user's configuration folder. The files hold tokens, so only their owner can read them.
package profile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"lunar/appliance/api"
	"lunar/appliance/internal/textfile"
	"lunar/internal/durable"
)

// Profile is the way to one cluster.
type Profile struct {
	Name        string   `json:"name" toml:"-"`
	Servers     []string `json:"servers" toml:"servers"`
	Fingerprint string   `json:"fingerprint,omitempty" toml:"fingerprint"`
	Token       string   `json:"-" toml:"token"`
}

// Client returns a client for the cluster.
func (p *Profile) Client() (*api.Client, error) {
	return api.NewRemoteClient(api.Remote{Servers: p.Servers, Token: p.Token, Fingerprint: p.Fingerprint})
}

const fileSuffix = ".toml"

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

func folder() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "lunar", "profiles"), err
}

func pathOf(name string) (string, error) {
	if !validName.MatchString(name) {
		return "", api.Errorf(api.Invalid, "%q is not a valid profile name", name).
			WithHint("use 1 to 63 letters, digits, '.', '_' and '-', starting with a letter or digit")
	}
	dir, err := folder()
	return filepath.Join(dir, name+fileSuffix), err
}

// Load reads a profile.
func Load(name string) (Profile, error) {
	p := Profile{Name: name}
	path, err := pathOf(name)
	if err != nil {
		return p, err
	}
	text, err := textfile.Read(path)
	if errors.Is(err, os.ErrNotExist) {
		return p, api.Errorf(api.NotFound, "there is no profile %s", name).WithHint("`lunarctl profile list` shows the profiles")
	}
	if err != nil {
		return p, err
	}
	if err := toml.NewDecoder(bytes.NewReader(text)).DisallowUnknownFields().Decode(&p); err != nil {
		return p, api.Errorf(api.Invalid, "%s: %v", path, err).WithHint("its keys are servers, fingerprint and token")
	}
	return p, nil
}

// List returns the profiles, sorted by name.
func List() (all []Profile, err error) {
	dir, err := folder()
	if err != nil {
		return nil, err
	}
	files, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for _, file := range files {
		if name, ok := strings.CutSuffix(file.Name(), fileSuffix); ok && validName.MatchString(name) {
			p, err := Load(name)
			if err != nil {
				return nil, err
			}
			all = append(all, p)
		}
	}
	return all, err
}

// Save stores the profile, replacing one of the same name.
func (p *Profile) Save() error {
	path, err := pathOf(p.Name)
	if err != nil {
		return err
	}
	text, err := toml.Marshal(p)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return durable.ReplaceFile(path, text, durable.Private)
}

// Remove deletes a profile if it exists.
func Remove(name string) error {
	path, err := pathOf(name)
	if err != nil {
		return err
	}
	if err := os.Remove(path); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// maxTokenFile bounds the bytes that ReadToken looks at.
const maxTokenFile = 64 << 10

var (
	secretInOutput = regexp.MustCompile(`(?m)(?:"secret": *"|^\s*|^(?:export )?LUNAR_TOKEN=["']?)(` + api.TokenPrefix + `\w*)`)
	bareSecret     = regexp.MustCompile(`^` + api.TokenPrefix + `[A-Z2-7]{16,}$`)
)

// ReadToken returns the token in a file. That may be the output of `lunarctl token create`, with or
// without --json, or an assignment to LUNAR_TOKEN.
func ReadToken(path string) (string, error) {
	if bareSecret.MatchString(path) {
		return "", api.Errorf(api.Invalid, "a token was given in place of a file's name").WithHint("put it in a file, or in LUNAR_TOKEN")
	}
	file, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("the token's file: %w", err)
	}
	defer func() { _ = file.Close() }()
	text, err := io.ReadAll(io.LimitReader(file, maxTokenFile))
	if err == nil {
		text, err = textfile.Decode(text)
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	found := secretInOutput.FindAllSubmatch(text, 2)
	if len(found) != 1 {
		return "", api.Errorf(api.Invalid, "%s does not have exactly one token", path).WithHint("a token begins with %s", api.TokenPrefix)
	}
	return string(found[0][1]), nil
}
