package kernel

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

const (
	mappingLimitFile = "/proc/sys/vm/max_map_count"
	mappingsPerMiB   = 256 // one for each page
)

// raiseMappingLimit lets a process of the kernel use all of its memory. Each page of such a process may need a mapping
// of its own on this machine, and user-mode Linux kills the process when a mapping fails. With Linux's default limit
// that can happen at 256 MiB, depending on fragmentation.
func (c *Config) raiseMappingLimit() error {
	text, err := os.ReadFile(mappingLimitFile)
	if err != nil {
		return err
	}
	limit, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return fmt.Errorf("%s: %w", mappingLimitFile, err)
	}
	// Kernels that boot at the same time write the same value, so that a small kernel cannot lower the limit.
	const usualMiB = 4096
	needed := max(c.MiB, usualMiB) * mappingsPerMiB
	if limit >= needed {
		return nil
	}
	if err := os.WriteFile(mappingLimitFile, []byte(strconv.Itoa(needed)), 0); err != nil {
		return fmt.Errorf("raise vm.max_map_count to %d: %w", needed, err)
	}
	return nil
}
