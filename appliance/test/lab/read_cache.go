package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// WithoutReadCache returns the configuration with the read cache turned off. It returns it unchanged if the lunard in
// the folder bin is of a release without that cache, which would refuse the key.
func WithoutReadCache(ctx context.Context, bin, config string) (string, error) {
	const table = "[engine]\n"
	const off = table + "read_cache_mib = -1\n"
	dir, err := os.MkdirTemp("", "lunar-config")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary folder
	probe := filepath.Join(dir, "lunard.toml")
	if err := os.WriteFile(probe, []byte(off), 0o600); err != nil {
		return "", err
	}
	_, err = Run(ctx, filepath.Join(bin, "lunard"), "--check", "--config", probe)
	switch {
	case err != nil && strings.Contains(err.Error(), "unknown key"):
		return config, nil
	case err != nil:
		return "", fmt.Errorf("turn the read cache off: %w", err)
	case strings.Contains(config, table):
		return strings.Replace(config, table, off, 1), nil
	}
	return config + "\n" + off, nil
}
