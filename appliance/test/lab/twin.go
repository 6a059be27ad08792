package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
)

// TwinFile is the path of a raw file that gets the same writes as a LUN, and so has what the LUN must have.
type TwinFile string

// NewTwin returns the twin of an empty LUN of that size.
func (l *Lab) NewTwin(name string, size int64) (TwinFile, error) {
	path := l.Path(name)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return "", err
	}
	return TwinFile(path), os.Truncate(path, size)
}

// Scatter writes count blocks of 4 KiB, stride bytes apart, to the LUN and the twin. Neighbours differ,
// and so do the blocks of calls with different seeds.
func (f TwinFile) Scatter(ctx context.Context, url string, first, stride int64, count, seed int) error {
	commands := make([]string, count)
	for i := range commands {
		commands[i] = fmt.Sprintf("write -q -P %d %d 4k", 1+(seed+i)%255, first+int64(i)*stride)
	}
	return f.Do(ctx, url, commands...)
}

// Do runs qemu-io commands against the LUN and, if they succeed, against the twin.
func (f TwinFile) Do(ctx context.Context, url string, commands ...string) error {
	if _, err := QemuIO(ctx, url, commands...); err != nil {
		return err
	}
	_, err := QemuIO(ctx, string(f), commands...)
	return err
}

// Copy returns a twin beside f, with what f has now.
func (f TwinFile) Copy(ctx context.Context, name string) (TwinFile, error) {
	path := filepath.Join(filepath.Dir(string(f)), name)
	_, err := Run(ctx, "cp", "--sparse=always", string(f), path)
	return TwinFile(path), err
}

// CompareExport exports an image or a snapshot through a node, and fails if it differs from the twin.
func (f TwinFile) CompareExport(ctx context.Context, n *Lunard, image string) error {
	path := string(f) + ".export.raw"
	defer os.Remove(path) //nolint:errcheck // the lab's folder goes anyway
	if _, err := n.Ctl(ctx, "image", "export", image, path); err != nil {
		return err
	}
	if _, err := Run(ctx, "cmp", string(f), path); err != nil {
		return fmt.Errorf("%s is not as expected: %w", image, err)
	}
	return nil
}
